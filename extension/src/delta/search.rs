//! Searches and counts the rows that a delta stores. Those of bulk writes are not among them.

use pgrx::pg_sys;

use super::{
    heap_part,
    layout::{FILE, INDEX_COLUMNS, add_rows, count, is_change},
};
use crate::{
    engine::{row_set::RowSet, transaction::Amount},
    error::Result,
    pg::{
        catalog,
        handles::{OpenRel, RegisteredSnapshot, Rel, Slot, Snapshot},
        index, interrupts, locks,
        scans::HeapScan,
    },
};

pub fn has_stored_rows(delta: pg_sys::Oid) -> bool {
    heap_part::undrained(delta).into_iter().chain([delta]).any(|relation| has(relation, |_| true))
}

/// Whether `coldfront.drain()` would find anything.
pub(super) fn awaits_drain(delta: pg_sys::Oid) -> bool {
    heap_part::awaiting_drain(delta).into_iter().chain([delta]).any(|relation| has(relation, |_| true))
}

/// Whether a delta may refer to rows in data files, which is the case once its index has more than a metapage.
pub fn may_have_changes(delta: Rel<'_>) -> bool {
    index::valid_unique(delta, &INDEX_COLUMNS)
        .is_none_or(|index| OpenRel::open(index, pg_sys::AccessShareLock).get().blocks() > 1)
}

/// Returns the rows of data files that a delta replaces or has a stub for.
pub fn claimed_rows(delta: pg_sys::Oid, snapshot: Snapshot<'_>) -> Result<RowSet> {
    rows_in(delta, snapshot, |slot| slot.value(FILE).is_some())
}

/// Returns the rows of data files that a snapshot sees as replaced.
pub fn replaced_rows_in(delta: pg_sys::Oid, snapshot: Snapshot<'_>) -> Result<RowSet> {
    rows_in(delta, snapshot, is_change)
}

fn rows_in(delta: pg_sys::Oid, snapshot: Snapshot<'_>, is_wanted: impl Fn(Slot<'_>) -> bool) -> Result<RowSet> {
    let (mut rows, mut outcome) = (RowSet::default(), Ok(()));
    search_in(delta, snapshot, |slot| {
        if is_wanted(slot) {
            outcome = add_rows(slot, &mut rows);
        }
        outcome.is_err()
    });
    outcome.map(|()| rows)
}

/// Returns the current number and size of a delta's rows.
pub fn amount(delta: pg_sys::Oid) -> Amount {
    let mut found = Amount::default();
    let heap_part = heap_part::awaiting_drain(delta);
    for relation in heap_part.into_iter().chain([delta]) {
        has(relation, |slot| {
            let rows = if relation == delta { count(slot, heap_part.is_some()) } else { 1 };
            if rows > 0 {
                found.add(Amount { rows, bytes: slot.header().bytes.into() });
            }
            false
        });
    }
    found
}

/// Whether the latest snapshot sees a row of a delta that matches. The scan ends at the first one.
pub fn has(delta: pg_sys::Oid, matches: impl FnMut(Slot<'_>) -> bool) -> bool {
    locks::relation_to_read(delta);
    // The caller may have found the delta without a lock. DDL has drained it if it has replaced or dropped it meanwhile.
    catalog::relation_kind(delta) != 0 && search_in(delta, RegisteredSnapshot::latest().get(), matches)
}

pub(super) fn search_in(delta: pg_sys::Oid, snapshot: Snapshot<'_>, mut matches: impl FnMut(Slot<'_>) -> bool) -> bool {
    let delta = OpenRel::table(delta, pg_sys::AccessShareLock);
    let mut scan = HeapScan::untracked(delta.get(), snapshot);
    while let Some(slot) = scan.next() {
        interrupts::serve();
        slot.deform_all();
        if matches(slot) {
            return true;
        }
    }
    false
}
