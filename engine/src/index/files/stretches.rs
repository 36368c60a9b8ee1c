//! Finds out whether the keys of a segment form a few stretches of consecutive integers, as those from a sequence do.
//!
//! A Bloom filter could then reject hardly any key that the bounds of the stretches do not, so it is left out.

use super::block;

/// The first and the last key.
pub type Stretch = (Vec<u8>, Vec<u8>);

/// Backends compare each new key with all stretches.
const STRETCHES_MAX: usize = 16;
/// On average, a stretch must have this many keys.
const KEYS_MIN: u64 = 32;
/// A longer gap ends a stretch.
const GAP_MAX: u64 = 1024;
/// A new key that fills a gap costs a request, so only one may be missing for this many that are present.
const KEYS_PER_MISSING: u64 = 16;

#[derive(Default)]
pub struct Stretches {
    all: Vec<Stretch>,
    present: u64,
    missing: u64,
}

impl Stretches {
    /// Keys must ascend, but may repeat.
    pub fn add(&mut self, key: &[u8]) {
        if self.all.len() > STRETCHES_MAX {
            return;
        }
        match self.all.last_mut().and_then(|(_, last)| Some((block::distance(last, key)?, last))) {
            Some((0, _)) => return,
            Some((distance @ ..=GAP_MAX, last)) => {
                self.missing += distance - 1;
                last.copy_from_slice(key);
            }
            _ => self.all.push((key.to_vec(), key.to_vec())),
        }
        self.present += 1;
    }

    /// Returns stretches that have all keys, or none if the keys need a filter.
    pub fn finish(self) -> Vec<Stretch> {
        let are_few = self.all.len() <= STRETCHES_MAX && self.all.len() as u64 * KEYS_MIN <= self.present;
        if are_few && self.missing * KEYS_PER_MISSING <= self.present { self.all } else { Vec::new() }
    }
}
