//! Checks, row by row, whether a snapshot sees a row in a data file as updated or deleted. A scan that fetches row
//! positions uses this to avoid sending every tombstone to the engine when it needs only a few rows.

use std::cell::{Cell, OnceCell};

use pgrx::pg_sys;

use super::{
    layout::{FILE, INDEX_COLUMNS, NUMBER, POSITION, attribute},
    search,
};
use crate::{
    engine::{row_set::RowSet, rowid},
    error::OrRaise,
    pg::{
        handles::{Rel, Snapshot, Tuple},
        index,
        scans::{Key, KeyScan},
    },
};

/// After this many index lookups, or the second number for each page of a small delta, a scan reads all tombstones into a
/// bitmap.
const LOOKUPS_MAX: u32 = 1000;
const LOOKUPS_PER_PAGE: u32 = 8;

/// Lives for one statement. The delta is closed when the statement ends or fails.
pub struct Tombstones {
    delta: Rel<'static>,
    index: Option<pg_sys::Oid>,
    snapshot: Snapshot<'static>,
    /// The delta refers to no row in a data file, so lookups can be skipped.
    is_empty: bool,
    lookups: Cell<u32>,
    pages: OnceCell<u32>,
    all: OnceCell<RowSet>,
}

impl Tombstones {
    /// # Safety
    /// `snapshot` is registered for as long as this lives.
    pub unsafe fn open(delta: pg_sys::Oid, snapshot: Snapshot<'_>) -> Self {
        // SAFETY: the relation stays open and the snapshot registered until `close`.
        let (delta, snapshot) = unsafe {
            (Rel::new(pg_sys::table_open(delta, pg_sys::AccessShareLock as i32)), Snapshot::new(snapshot.as_ptr()))
        };
        let index = index::valid_unique(delta, &INDEX_COLUMNS);
        let is_empty = !search::may_have_changes(delta);
        Self { delta, index, snapshot, is_empty, lookups: Cell::new(0), pages: OnceCell::new(), all: OnceCell::new() }
    }

    /// Makes [`Self::has`] return false for all rows.
    pub fn ignore(&mut self) {
        self.is_empty = true;
    }

    pub fn close(self) {
        // SAFETY: `open` opened the relation. The lock is held until the transaction ends.
        unsafe { pg_sys::table_close(self.delta.as_ptr(), pg_sys::NoLock as i32) };
    }

    /// Whether the delta updates or deletes this row. Leaks a few bytes in the current memory context.
    pub fn has(&self, id: u64) -> bool {
        if self.is_empty {
            return false;
        }
        let pages = || self.delta.blocks();
        let paid_pages = self.lookups.get() / LOOKUPS_PER_PAGE;
        if self.lookups.get() == LOOKUPS_MAX || (paid_pages > 0 && paid_pages > *self.pages.get_or_init(pages)) {
            let load = || search::replaced_rows_in(self.delta.oid(), self.snapshot).or_raise();
            return self.all.get_or_init(load).contains(id);
        }
        self.lookups.set(self.lookups.get() + 1);
        rowid::resolve(id, |file, position| is_replaced(self.delta, self.index, self.snapshot, file, position))
    }
}

/// Whether a snapshot sees a delta row that replaces the row at this file and position.
pub fn is_replaced(
    delta: Rel<'_>,
    index: Option<pg_sys::Oid>,
    snapshot: Snapshot<'_>,
    file: &str,
    position: i64,
) -> bool {
    find(delta, index, snapshot, file, position, is_tombstone) == Some(true)
}

/// The number zero marks a stub that only carries locks.
pub(super) fn is_tombstone(row: Tuple<'_>) -> bool {
    row.number(attribute(NUMBER)) != Some(0)
}

/// Reads the delta row that a snapshot sees for this file and position. `index` is the delta's unique index.
pub fn find<T>(
    delta: Rel<'_>,
    index: Option<pg_sys::Oid>,
    snapshot: Snapshot<'_>,
    file: &str,
    position: i64,
    read: impl Fn(Tuple<'_>) -> T,
) -> Option<T> {
    let keys = [Key::bigint(attribute(POSITION), position), Key::text(attribute(FILE), file)];
    let mut scan = KeyScan::untracked(delta, index, snapshot, &keys);
    // A stub is visible at once, so a snapshot that misses a drain sees both a drained stub and a later one.
    let may_see_several = snapshot.is_mvcc();
    let mut found = None;
    while let Some(row) = scan.next() {
        found = Some(read(row));
        if !may_see_several || is_tombstone(row) {
            break;
        }
    }
    found
}
