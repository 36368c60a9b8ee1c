//! How a real table reads its foreign table. It runs the scan in a nested executor, and PostgreSQL has no way to pass
//! anything to a node, so the scan finds these settings here as it begins.

use std::cell::RefCell;

use coldfront_core::frame::FileChoice;

use super::scan::join_keys::SharedKeys;
use crate::{
    delta::bulk::View,
    engine::row_set::RowSet,
    scan::{shared, stream::Work},
};

/// A scan with these settings leaves out the heap part.
#[derive(Clone, Default)]
pub struct Nested {
    /// The rows may be changed or locked.
    pub is_for_write: bool,
    /// The scan also returns the rows that have been removed since the last drain.
    pub with_deleted: bool,
    /// The bulk writes that the scan of the heap part has seen.
    pub view: View,
    /// The rows that the statement has deleted already.
    pub excluded: RowSet,
    /// Unless this is empty, no other data file has a matching row. The query must have neither ORDER BY nor LIMIT.
    pub files: Vec<String>,
    /// Likewise, no row with another ID matches.
    pub rows: Vec<u64>,
    /// The condition with which the engine takes a sample of the rows.
    pub sample: Option<String>,
    /// A search for whole files considers only these.
    pub file_choice: Option<FileChoice>,
    pub join_keys: Option<SharedKeys>,
    /// The scans whose version of the table this one reads.
    pub group: Option<usize>,
    /// Set under EXPLAIN ANALYZE. The scan adds its counters as it ends.
    pub work: Option<Work>,
    /// Nothing asks for the ID or a system column of a row, or uses its values after the next one has been fetched.
    pub needs_only_values: bool,
    /// The caller may want only the first rows. The scan then looks up their tombstones, and does not send all of them first.
    pub may_stop_early: bool,
}

thread_local! {
    static NEXT: RefCell<Option<Nested>> = const { RefCell::new(None) };
}

impl Nested {
    /// Applies the settings to the first foreign scan that `start` begins.
    pub fn apply<T>(self, start: impl FnOnce() -> T) -> T {
        struct Reset;
        impl Drop for Reset {
            fn drop(&mut self) {
                NEXT.take();
            }
        }
        let group = self.group;
        NEXT.set(Some(self));
        let _reset = Reset;
        match group {
            Some(group) => shared::nest(group, start),
            None => start(),
        }
    }

    pub(super) fn take() -> Option<Self> {
        NEXT.take()
    }
}
