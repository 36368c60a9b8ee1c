//! Reports the rows that the access method writes to the rollups of their table.
//!
//! The public functions let errors pass, and cost one comparison in a database without rollups.

use pgrx::{
    pg_guard,
    pg_sys::{self},
};

use super::old_rows;
use crate::{
    error::OrRaise,
    pg::{
        handles::{OwnedSlot, Rel, Slot, Snapshot},
        internals,
        memory::in_temporary_context,
    },
    rollup::{
        registry,
        writes::{self, Watch},
    },
    table::tid,
};

pub fn note_new(table: Rel<'_>, slots: &[Slot<'_>]) {
    #[pg_guard]
    #[allow(improper_ctypes_definitions, reason = "only Rust calls it")]
    extern "C-unwind" fn note(table: Rel<'_>, slots: &[Slot<'_>]) {
        let Some(watches) = writes::watches(table.oid()) else { return };
        slots.iter().for_each(|slot| note_slot(&watches, *slot));
    }
    if registry::may_have_any() {
        note(table, slots);
    }
}

/// Reports a row that is about to be updated or deleted.
pub fn note_old(table: Rel<'_>, at: pg_sys::ItemPointerData) {
    #[pg_guard]
    extern "C-unwind" fn note(table: Rel<'_>, at: pg_sys::ItemPointerData) {
        let Some(watches) = writes::watches(table.oid()) else { return };
        let note_row = || {
            if tid::is_cold(at) {
                let row = old_rows::to_change(table.oid(), at).and_then(|id| old_rows::load(table, id)).or_raise();
                note_slot(&watches, row.get());
            } else {
                let row = OwnedSlot::for_table(table);
                // SAFETY: the slot was made for this table.
                if unsafe { internals::fetch_stored(table, at, Snapshot::any(), row.get()) } {
                    note_slot(&watches, row.get());
                }
            }
        };
        // SAFETY: the ranges that are noted have only numbers.
        unsafe { in_temporary_context(note_row) };
    }
    if registry::may_have_any() {
        note(table, at);
    }
}

fn note_slot(watches: &[Watch], slot: Slot<'_>) {
    writes::note_row(watches, |column| slot.column(column));
}
