//! A set of object names that takes little memory, and treats all spellings of a URL alike.

use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use coldfront_lake::store::ObjectUrl;

/// The names are stored as hashes. A collision only causes a file to be kept.
#[derive(Default)]
pub struct Names(HashSet<u64>);

impl Names {
    fn hash(url: &str) -> u64 {
        let mut hasher = DefaultHasher::new();
        ObjectUrl::parse(url).identity().hash(&mut hasher);
        hasher.finish()
    }

    pub fn add(&mut self, url: &str) {
        self.0.insert(Self::hash(url));
    }

    pub fn has(&self, url: &str) -> bool {
        self.0.contains(&Self::hash(url))
    }
}
