//! Reads the Bloom filters in the engine's files, a few of which stay open.

use std::{cell::RefCell, fs::File};

use coldfront_core::index::filter::{self, Filter};
use pgrx::pg_sys;

const OPEN_MAX: usize = 32;

thread_local! {
    /// The files by the identity of their filter, least recently used first. PostgreSQL has counted each of them.
    static OPEN: RefCell<Vec<(u64, File)>> = const { RefCell::new(Vec::new()) };
}

/// Whether a run may have the key, or `None` if a filter cannot be read.
pub fn may_contain(filters: &[Filter], key: &[u8]) -> Option<bool> {
    let hash = filter::hash(key);
    OPEN.with_borrow_mut(|open| {
        for filter in filters.iter().filter(|filter| filter.spans(key)) {
            if filter.is_dense() || filter.may_contain(file(open, filter)?, hash)? {
                return Some(true);
            }
        }
        Some(false)
    })
}

fn file<'a>(open: &'a mut Vec<(u64, File)>, filter: &Filter) -> Option<&'a File> {
    match open.iter().rposition(|(identity, _)| *identity == filter.identity) {
        Some(at) => open[at..].rotate_left(1),
        None => {
            // SAFETY: the call only counts, and closes files of PostgreSQL's own cache.
            if open.len() == OPEN_MAX || !unsafe { pg_sys::AcquireExternalFD() } {
                // The new file takes over the place of the oldest one in that count.
                (!open.is_empty()).then(|| open.remove(0))?;
            }
            open.push((filter.identity, File::open(&filter.path).inspect_err(|_| release()).ok()?));
        }
    }
    open.last().map(|(_, file)| file)
}

fn release() {
    // SAFETY: the function only decrements a counter.
    unsafe { pg_sys::ReleaseExternalFD() };
}

/// Closes files, which would otherwise keep their disk space after the engine has removed them.
pub fn close(filters: &[Filter]) {
    let is_listed = |(identity, _): &mut (u64, File)| filters.iter().any(|filter| filter.identity == *identity);
    OPEN.with_borrow_mut(|open| open.extract_if(.., is_listed).for_each(|_| release()));
}
