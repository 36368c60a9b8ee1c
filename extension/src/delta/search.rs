//! Searches and counts the rows that a delta stores. Those of bulk writes are not among them.

use pgrx::pg_sys;

use super::{
    heap_part,
    layout::{FILE, INDEX_COLUMNS, counts, is_change, replaced_row},
};
use crate::{
    engine::{row_set::RowSet, transaction::Amount},
    error::Result,
    pg::{index, locks, predicate},
};

pub(super) fn has_stored_rows(delta: pg_sys::Oid) -> bool {
    heap_part::undrained(delta).into_iter().chain([delta]).any(|relation| has(relation, |_| true))
}

/// Whether `coldfront.drain()` would find anything.
pub(super) fn awaits_drain(delta: pg_sys::Oid) -> bool {
    heap_part::awaiting_drain(delta).into_iter().chain([delta]).any(|relation| has(relation, |_| true))
}

/// Whether a delta may refer to rows in data files, which is the case once its index has more than a metapage.
///
/// # Safety
/// The delta is open.
pub unsafe fn may_have_changes(delta: pg_sys::Relation) -> bool {
    // SAFETY: the delta is open, and the index stays open while it is measured.
    unsafe {
        index::valid_unique(delta, &INDEX_COLUMNS).is_none_or(|index| {
            let index = pg_sys::index_open(index, pg_sys::AccessShareLock as i32);
            let pages = pg_sys::RelationGetNumberOfBlocksInFork(index, pg_sys::ForkNumber::MAIN_FORKNUM);
            pg_sys::index_close(index, pg_sys::NoLock as i32);
            pages > 1
        })
    }
}

/// Returns the rows of data files that a delta replaces or has a stub for, including the changes of the running command.
pub fn claimed_rows(delta: pg_sys::Oid) -> Result<RowSet> {
    // SAFETY: the snapshot is static, and every delta has the column.
    unsafe { rows_in(delta, &raw mut pg_sys::SnapshotSelfData, |slot| !*(*slot).tts_isnull.add(FILE)) }
}

/// Returns the rows of data files that a snapshot sees as replaced.
///
/// # Safety
/// `snapshot` is registered or static.
pub unsafe fn replaced_rows_in(delta: pg_sys::Oid, snapshot: pg_sys::Snapshot) -> Result<RowSet> {
    // SAFETY: the snapshot is valid, and the rows have their attributes deformed.
    unsafe { rows_in(delta, snapshot, |slot| is_change(slot)) }
}

unsafe fn rows_in(
    delta: pg_sys::Oid,
    snapshot: pg_sys::Snapshot,
    is_wanted: impl Fn(*mut pg_sys::TupleTableSlot) -> bool,
) -> Result<RowSet> {
    let (mut rows, mut outcome) = (RowSet::default(), Ok(true));
    // SAFETY: the snapshot is valid, and the rows have their attributes deformed.
    unsafe {
        search_in(delta, snapshot, |slot| {
            if is_wanted(slot) {
                outcome = replaced_row(slot).map(|id| rows.insert(id));
            }
            outcome.is_err()
        });
    }
    outcome.map(|_| rows)
}

/// Returns the current number and size of a delta's rows.
pub fn amount(delta: pg_sys::Oid) -> Amount {
    let mut found = Amount::default();
    let heap_part = heap_part::awaiting_drain(delta);
    for relation in heap_part.into_iter().chain([delta]) {
        // SAFETY: the slot has a deformed row of a heap table, and only a delta's row is tested.
        search(relation, |slot| unsafe {
            if relation != delta || counts(slot, heap_part.is_some()) {
                let bytes = (*pg_sys::ExecFetchSlotHeapTuple(slot, false, std::ptr::null_mut())).t_len.into();
                found.add(Amount { rows: 1, bytes });
            }
            false
        });
    }
    found
}

/// Whether a delta currently contains a row that satisfies the predicate.
pub fn has(delta: pg_sys::Oid, predicate: unsafe fn(*mut pg_sys::TupleTableSlot) -> bool) -> bool {
    // SAFETY: the rows have their attributes deformed.
    search(delta, |slot| unsafe { predicate(slot) })
}

/// Scans a delta with the latest snapshot until a row matches.
fn search(delta: pg_sys::Oid, matches: impl FnMut(*mut pg_sys::TupleTableSlot) -> bool) -> bool {
    locks::relation_to_read(delta);
    // SAFETY: the snapshot is registered as long as it is used.
    unsafe {
        let snapshot = pg_sys::RegisterSnapshot(pg_sys::GetLatestSnapshot());
        let found = search_in(delta, snapshot, matches);
        pg_sys::UnregisterSnapshot(snapshot);
        found
    }
}

unsafe fn search_in(
    delta: pg_sys::Oid,
    snapshot: pg_sys::Snapshot,
    mut matches: impl FnMut(*mut pg_sys::TupleTableSlot) -> bool,
) -> bool {
    // SAFETY: the relation is open as long as it is used, and the snapshot is registered or static.
    unsafe {
        let relation = pg_sys::table_open(delta, pg_sys::AccessShareLock as i32);
        let scan = heap_part::begin_scan(relation, predicate::untracked(snapshot), &mut []);
        let slot = pg_sys::table_slot_create(relation, std::ptr::null_mut());
        let mut found = false;
        while !found && predicate::next_row(scan, snapshot, slot) {
            pg_sys::slot_getallattrs(slot);
            found = matches(slot);
        }
        pg_sys::ExecDropSingleTupleTableSlot(slot);
        pg_sys::heap_endscan(scan);
        pg_sys::table_close(relation, pg_sys::NoLock as i32);
        found
    }
}
