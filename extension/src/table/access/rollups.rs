//! Reports the rows that the access method writes to the rollups of their table.
//!
//! The public functions let errors pass, and cost one comparison in a database without rollups.

use pgrx::{
    pg_guard,
    pg_sys::{self, ItemPointer, Relation, TupleTableSlot},
};

use super::old_rows;
use crate::{
    error::OrRaise,
    pg::{internals, memory::in_temporary_context},
    rollup::{
        registry,
        writes::{self, Watch},
    },
    table::{scan::sort_keys, tid},
};

/// # Safety
/// The table is open, and `slots` has `count` rows of its type.
pub unsafe fn note_new(table: Relation, slots: *const *mut TupleTableSlot, count: usize) {
    #[pg_guard]
    unsafe extern "C-unwind" fn note(table: Relation, slots: *const *mut TupleTableSlot, count: usize) {
        // SAFETY: the table is open, and `slots` has `count` rows of its type.
        unsafe {
            let Some(watches) = writes::watches((*table).rd_id) else { return };
            std::slice::from_raw_parts(slots, count).iter().for_each(|slot| note_slot(&watches, *slot));
        }
    }
    if registry::may_have_any() {
        // SAFETY: the arguments are passed on unchanged.
        unsafe { note(table, slots, count) };
    }
}

/// # Safety
/// The table is open, and the row is about to be updated or deleted.
pub unsafe fn note_old(table: Relation, at: ItemPointer) {
    #[pg_guard]
    unsafe extern "C-unwind" fn note(table: Relation, at: ItemPointer) {
        // SAFETY: the table is open and has the row, and the slot lives in the temporary context.
        unsafe {
            let id = (*table).rd_id;
            let Some(watches) = writes::watches(id) else { return };
            in_temporary_context(|| {
                let slot = pg_sys::table_slot_create(table, std::ptr::null_mut());
                if tid::is_cold(*at) {
                    old_rows::to_change(id, *at).and_then(|row| old_rows::fetch(id, row, slot)).or_raise();
                    note_slot(&watches, slot);
                } else if internals::fetch_stored(table, at, &raw mut pg_sys::SnapshotAnyData, slot) {
                    note_slot(&watches, slot);
                }
                pg_sys::ExecDropSingleTupleTableSlot(slot);
            });
        }
    }
    if registry::may_have_any() {
        // SAFETY: the arguments are passed on unchanged.
        unsafe { note(table, at) };
    }
}

unsafe fn note_slot(watches: &[Watch], slot: *mut TupleTableSlot) {
    // SAFETY: the slot has a row with this column.
    writes::note_row(watches, |column| unsafe { sort_keys::value_of(slot, column) });
}
