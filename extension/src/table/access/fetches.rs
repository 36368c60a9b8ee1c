//! The callbacks that fetch a row by its TID, or tell whether a snapshot sees it.
//!
//! The callbacks without `#[pg_guard]` let heap's errors pass, so they hold no value with a destructor.

use pgrx::{
    pg_guard,
    pg_sys::{self, ItemPointer, Relation, TupleTableSlot},
};

use super::{
    cold_row::{is_visible, set_xmax},
    old_rows, overtaken, statement,
};
use crate::{
    delta::{self, stand_ins, stubs::Stubs},
    error::OrRaise,
    pg::{
        compat,
        handles::{OwnedSlot, Rel, Slot, Snapshot},
        internals,
    },
    table::{lake::Lake, originals::heap, tid},
};

pub unsafe extern "C-unwind" fn fetch(
    table: Relation,
    at: ItemPointer,
    snapshot: pg_sys::Snapshot,
    slot: *mut TupleTableSlot,
) -> bool {
    // SAFETY: the arguments are those of the callback.
    unsafe {
        if tid::is_cold(*at) {
            fetch_cold(Rel::new(table), *at, Snapshot::new(snapshot), Slot::new(slot))
        } else {
            heap!(tuple_fetch_row_version(table, at, snapshot, slot))
                && !stand_ins::hide(Slot::new(slot), Snapshot::new(snapshot))
        }
    }
}

#[pg_guard]
pub(super) unsafe extern "C-unwind" fn fetch_cold(
    table: Rel<'_>,
    at: pg_sys::ItemPointerData,
    snapshot: Snapshot<'_>,
    slot: Slot<'_>,
) -> bool {
    // SAFETY: the slot has the table's row type, and a transaction is in progress.
    unsafe {
        let id = tid::row(at).ok_or_else(|| old_rows::not_locked(table.oid())).or_raise();
        let is_any = snapshot.kind() == pg_sys::SnapshotType::SNAPSHOT_ANY;
        let is_found = is_any || Lake::of(table).or_raise().is_some_and(|lake| is_visible(&lake, id, snapshot));
        if is_found {
            old_rows::fetch(table.oid(), id, slot).or_raise();
            // This is how the executor gets the old version for RETURNING and for triggers.
            if is_any && old_rows::to_change(table.oid(), at).is_ok() {
                let may_lack_id = !statement::returns_system_columns();
                let own =
                    if may_lack_id { pg_sys::GetCurrentTransactionIdIfAny } else { pg_sys::GetCurrentTransactionId };
                set_xmax(slot, own());
            }
        }
        is_found
    }
}

/// ON CONFLICT asks this about the row that it has found in the newest state. If the snapshot does not see it,
/// the statement fails with 40001.
#[pg_guard]
pub unsafe extern "C-unwind" fn satisfies(
    table: Relation,
    slot: *mut TupleTableSlot,
    snapshot: pg_sys::Snapshot,
) -> bool {
    // SAFETY: the slot holds a row of the open table. The boundary turns an ERROR into an unwinding panic.
    unsafe {
        if !tid::is_cold((*slot).tts_tid) {
            return pg_sys::ffi::pg_guard_ffi_boundary(|| heap!(tuple_satisfies_snapshot(table, slot, snapshot)));
        }
        let (table, slot, snapshot) = (Rel::new(table), Slot::new(slot), Snapshot::new(snapshot));
        let found = Lake::of(table).or_raise().zip(tid::row(slot.tid()));
        found.is_some_and(|(lake, id)| {
            overtaken::is_seen((table, &lake), (id, slot), snapshot).or_raise() && is_visible(&lake, id, snapshot)
        })
    }
}

/// Makes bitmap scans skip the rows that are [hidden](delta::hides_row).
pub struct BitmapRows;

impl compat::BitmapFilter for BitmapRows {
    unsafe fn skips(scan: pg_sys::TableScanDesc, row: *mut TupleTableSlot) -> bool {
        // SAFETY: the scan has found the row with its snapshot.
        unsafe { delta::hides_row(Slot::new(row), Snapshot::new((*scan).rs_snapshot)) }
    }
}

pub unsafe extern "C-unwind" fn is_valid(scan: pg_sys::TableScanDesc, at: ItemPointer) -> bool {
    // SAFETY: the arguments are those of the callback.
    unsafe { tid::is_cold(*at) || heap!(tuple_tid_valid(scan, at)) }
}

/// Whether a row is in the hot tier, where no drain would take it and this transaction keeps it from being moved. A cursor
/// FOR UPDATE that has met only such rows has not excluded drains.
fn stays_hot(table: Rel<'_>, lake: &Lake, at: pg_sys::ItemPointerData) -> bool {
    let row = OwnedSlot::for_table(table);
    // SAFETY: the slot was made for this table.
    let fetch = || unsafe { internals::fetch_stored(table, at, Snapshot::any(), row.get()) };
    lake.holds_hot_tids() && !tid::is_cold(at) && fetch() && !lake.may_move(row.get())
}

/// Follows a row to the version that the scan's snapshot sees, for WHERE CURRENT OF.
#[pg_guard]
pub unsafe extern "C-unwind" fn latest(scan: pg_sys::TableScanDesc, at: ItemPointer) {
    // SAFETY: the scan has an open table and a registered snapshot.
    unsafe {
        if let Some(lake) = Lake::of(Rel::new((*scan).rs_rd)).or_raise() {
            if !lake.holds_rows() && !stays_hot(Rel::new((*scan).rs_rd), &lake, *at) {
                old_rows::not_locked(lake.table).raise();
            }
            old_rows::follow_new_version(Rel::new((*scan).rs_rd), &mut *at);
            // If a drain has moved a row since the snapshot, its later versions follow from its stand-in.
            let cold_row = tid::is_cold(*at).then(|| old_rows::to_change(lake.table, *at).or_raise());
            if let Some(id) = cold_row.or_else(|| stand_ins::of(lake.table, *at)) {
                let stub = Stubs::with(lake.delta, pg_sys::AccessShareLock, |stubs| {
                    stubs.find(id, Snapshot::new((*scan).rs_snapshot))
                });
                *at =
                    stub.and_then(|stub| stub.tombstone?.successor).filter(|next| !tid::is_cold(*next)).unwrap_or(*at);
            }
        }
        if !tid::is_cold(*at) {
            pg_sys::heap_get_latest_tid(scan, at);
        }
    }
}
