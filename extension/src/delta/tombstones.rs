//! Checks, row by row, whether a snapshot sees a row in a data file as updated or deleted. A scan that fetches row
//! positions uses this to avoid sending every tombstone to the engine when it needs only a few rows.

use std::cell::{Cell, OnceCell};

use pgrx::{IntoDatum, pg_sys};

use super::{
    layout::{FILE, INDEX_COLUMNS, POSITION},
    search,
};
use crate::{
    engine::{row_set::RowSet, rowid},
    error::OrRaise,
    pg::{index, predicate},
};

/// After this many index lookups, or the second number for each page of a small delta, a scan reads all tombstones into a
/// bitmap.
const LOOKUPS_MAX: u32 = 1000;
const LOOKUPS_PER_PAGE: u32 = 8;

/// Lives for one statement. The delta is closed when the statement ends or fails.
pub struct Tombstones {
    delta: pg_sys::Relation,
    index: Option<pg_sys::Oid>,
    snapshot: pg_sys::Snapshot,
    /// The delta refers to no row in a data file, so lookups can be skipped.
    is_empty: bool,
    lookups: Cell<u32>,
    pages: OnceCell<u32>,
    all: OnceCell<RowSet>,
}

impl Tombstones {
    /// # Safety
    /// `snapshot` is registered for as long as this lives.
    pub unsafe fn open(delta: pg_sys::Oid, snapshot: pg_sys::Snapshot) -> Self {
        // SAFETY: the relation stays open until `close`.
        unsafe {
            let delta = pg_sys::table_open(delta, pg_sys::AccessShareLock as i32);
            let index = index::valid_unique(delta, &INDEX_COLUMNS);
            let is_empty = !search::may_have_changes(delta);
            Self {
                delta,
                index,
                snapshot,
                is_empty,
                lookups: Cell::new(0),
                pages: OnceCell::new(),
                all: OnceCell::new(),
            }
        }
    }

    /// Makes [`Self::has`] return false for all rows.
    pub fn ignore(&mut self) {
        self.is_empty = true;
    }

    pub fn close(self) {
        // SAFETY: `open` opened the relation. The lock is held until the transaction ends.
        unsafe { pg_sys::table_close(self.delta, pg_sys::NoLock as i32) };
    }

    /// Whether the delta updates or deletes this row. Leaks a few bytes in the current memory context.
    pub fn has(&self, id: u64) -> bool {
        if self.is_empty {
            return false;
        }
        // SAFETY: the delta is open.
        let pages = || unsafe { pg_sys::RelationGetNumberOfBlocksInFork(self.delta, pg_sys::ForkNumber::MAIN_FORKNUM) };
        let paid_pages = self.lookups.get() / LOOKUPS_PER_PAGE;
        if self.lookups.get() == LOOKUPS_MAX || (paid_pages > 0 && paid_pages > *self.pages.get_or_init(pages)) {
            // SAFETY: the delta is open and the snapshot is registered until `close`.
            let load = || unsafe { search::replaced_rows_in((*self.delta).rd_id, self.snapshot) }.or_raise();
            return self.all.get_or_init(load).contains(id);
        }
        self.lookups.set(self.lookups.get() + 1);
        // SAFETY: the delta is open and the snapshot is registered until `close`.
        rowid::resolve(id, |file, position| unsafe {
            is_replaced(self.delta, self.index, self.snapshot, file, position)
        })
    }
}

/// Whether a snapshot sees a delta row that replaces the row at this file and position.
///
/// # Safety
/// The delta is open, `index` is its unique index, and the snapshot is valid.
pub unsafe fn is_replaced(
    delta: pg_sys::Relation,
    index: Option<pg_sys::Oid>,
    snapshot: pg_sys::Snapshot,
    file: &str,
    position: i64,
) -> bool {
    // SAFETY: the arguments are passed on unchanged, and the tuple belongs to the delta.
    unsafe { find(delta, index, snapshot, file, position, |row| is_tombstone(delta, row)) == Some(true) }
}

unsafe fn is_tombstone(delta: pg_sys::Relation, row: pg_sys::HeapTuple) -> bool {
    // SAFETY: the first column of a delta is a bigint that is never NULL. Zero marks a stub that only carries locks.
    unsafe { pg_sys::heap_getattr(row, 1, (*delta).rd_att, &mut false).value() != 0 }
}

/// Reads the delta row that a snapshot sees for this file and position.
///
/// # Safety
/// As for [`is_replaced`].
pub unsafe fn find<T>(
    delta: pg_sys::Relation,
    index: Option<pg_sys::Oid>,
    snapshot: pg_sys::Snapshot,
    file: &str,
    position: i64,
    read: impl Fn(pg_sys::HeapTuple) -> T,
) -> Option<T> {
    // SAFETY: the relation is open and the snapshot registered; keys and values outlive the scan.
    unsafe {
        let mut keys: [pg_sys::ScanKeyData; 2] = std::mem::zeroed();
        // The keys must be in index column order.
        let values = [(POSITION, pg_sys::F_INT8EQ, position.into_datum()), (FILE, pg_sys::F_TEXTEQ, file.into_datum())];
        for (key, (column, equals, value)) in keys.iter_mut().zip(values) {
            let (column, equals) = (column as i16 + 1, pg_sys::Oid::from(equals));
            let is_equal = pg_sys::BTEqualStrategyNumber as u16;
            pg_sys::ScanKeyInit(key, column, is_equal, equals, value.unwrap_or(pg_sys::Datum::null()));
        }
        // `ScanKeyInit` assumes the C collation, but the index is ordered by that of the database.
        keys[1].sk_collation = pg_sys::DEFAULT_COLLATION_OID;
        let (index, has_index) = (index.unwrap_or(pg_sys::InvalidOid), index.is_some());
        let scan =
            pg_sys::systable_beginscan(delta, index, has_index, predicate::untracked(snapshot), 2, keys.as_mut_ptr());
        // A stub is visible at once, so a snapshot that misses a drain sees both a drained stub and a later one.
        let may_see_several = (*snapshot).snapshot_type == pg_sys::SnapshotType::SNAPSHOT_MVCC;
        let mut found = None;
        while let Some(row) = predicate::next_tuple(scan, snapshot) {
            found = Some(read(row));
            if !may_see_several || is_tombstone(delta, row) {
                break;
            }
        }
        pg_sys::systable_endscan(scan);
        found
    }
}
