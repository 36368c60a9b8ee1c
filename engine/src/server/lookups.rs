//! The subjects of a session's `Seek` requests. The worker resolves each once, and the reader then answers by itself for as
//! long as the table's state cannot have changed. That saves two thread switches for each lookup.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use coldfront_core::index::seek::{Seek, Subject};
use coldfront_core::lake_names::NO_SNAPSHOT;
use iceberg::spec::TableMetadata;
use twox_hash::XxHash64;

use crate::index::{Lookup, State};
use crate::instance::{Instance, KnownHead};

/// The limit on the JSON of the subjects that a session keeps.
const SUBJECTS_MAX_BYTES: usize = 256 << 10;

/// Its references are weak, so that an idle session keeps no old state in memory.
pub struct Resolved {
    pub subject: Arc<Subject>,
    pub lookup: Arc<Lookup>,
    pub state: Weak<State>,
    pub instance: Weak<Instance>,
    pub metadata: Weak<TableMetadata>,
    /// The response of a REST catalog from which the metadata was derived.
    pub head: Weak<KnownHead>,
    /// The state is the current snapshot of the metadata.
    pub is_current: bool,
}

impl Resolved {
    /// Returns the state if it is certainly the one that a request asks for.
    pub fn state_for(&self, seek: &Seek) -> Option<Arc<State>> {
        let (target, instance) = (&self.subject.target, self.instance.upgrade()?);
        let is_head = || self.head.upgrade().is_some_and(|head| instance.is_cached_head(&head));
        let is_same = match seek.snapshot {
            _ if target.is_in_write || !target.staged.is_empty() => false,
            _ if seek.refresh_heads && instance.catalog()?.caches_heads() => false,
            Some(snapshot) => snapshot == self.lookup.snapshot.unwrap_or(NO_SNAPSHOT),
            None => self.is_current && (instance.lake.is_embedded() || is_head()),
        };
        self.state.upgrade().filter(|_| is_same)
    }
}

#[derive(Default)]
struct Subjects {
    by_hash: HashMap<u64, (Vec<u8>, Arc<Resolved>)>,
    bytes: usize,
}

#[derive(Default)]
pub struct Lookups(Mutex<Subjects>);

impl Lookups {
    pub fn get(&self, json: &[u8]) -> Option<Arc<Resolved>> {
        let subjects = self.lock();
        let (known, resolved) = subjects.by_hash.get(&XxHash64::oneshot(0, json))?;
        (known == json).then(|| resolved.clone())
    }

    pub fn add(&self, json: &[u8], resolved: Arc<Resolved>) {
        let mut subjects = self.lock();
        if subjects.bytes > SUBJECTS_MAX_BYTES {
            *subjects = Subjects::default();
        }
        if subjects.by_hash.insert(XxHash64::oneshot(0, json), (json.to_vec(), resolved)).is_none() {
            subjects.bytes += json.len();
        }
    }

    fn lock(&self) -> MutexGuard<'_, Subjects> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
