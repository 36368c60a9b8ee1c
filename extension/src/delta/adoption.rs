//! Copies the undrained rows of a view to its new real table. They are in its base table, or in the delta of an earlier release.

use pgrx::pg_sys;

use super::{
    bulk, heap_part,
    layout::{self, OWN_COLUMNS, column_map},
    lookup, read, row_identity,
    stubs::{Location, Stubs},
};
use crate::{
    catalog::{real_tables, table::Table},
    error::{OrRaise, Result},
    pg::{
        handles::{OpenRel, OwnedSlot, Slot, SlotKind},
        locks,
        memory::RowMemory,
        xact,
    },
};

/// Locks a view and its tables, which no running statement of this session may use.
pub fn prepare(entry: &Table) {
    locks::relation_xact(entry.view());
    for table in Table::real_table_of(entry.cold()).into_iter().chain([entry.cold()]) {
        OpenRel::open(table, pg_sys::AccessExclusiveLock).get().check_not_in_use(c"ALTER TABLE");
    }
    if let Some(delta) = lookup::of(entry.cold()) {
        xact::with_snapshot(|| bulk::settle(delta)).or_raise();
    }
}

/// The table has no indexes, and the caller has locked all three relations. The changes keep their numbers.
pub fn adopt(table: pg_sys::Oid, stubs: pg_sys::Oid, former_delta: pg_sys::Oid) -> Result<()> {
    let (lock, mut memory) = (pg_sys::RowExclusiveLock, RowMemory::new());
    let (table, former) = (OpenRel::open(table, lock), OpenRel::open(former_delta, lock));
    let (table, former) = (table.get(), former.get());
    let is_base_table = real_tables::is_real(former);
    let columns = column_map(table.descriptor(), former.descriptor(), if is_base_table { 0 } else { OWN_COLUMNS });
    let (row, command) = (OwnedSlot::new(table.descriptor(), SlotKind::Virtual), xact::writing_command());
    let adopt_row = |stubs: &Stubs<'_>, source: Slot<'_>| {
        source.deform_all();
        let successor = (is_base_table || layout::is_row(source)).then(|| {
            // SAFETY: a delta has the base types of the table's columns, whose values are the same, and the slot has the
            // table's row type.
            let stored = unsafe {
                read::copy(source, row.get(), &columns);
                heap_part::insert(table, row.get(), command, 0)
            };
            (stored.tid(), row_identity::of(table, row.get()).hash)
        });
        if !is_base_table && layout::is_change(source) {
            let location = layout::with_location(source, Location::new);
            stubs.insert_tombstone(location, -layout::number(source).abs(), successor, command);
        }
    };
    Stubs::with(stubs, lock, |stubs| {
        xact::with_newest_snapshot(|snapshot| {
            heap_part::for_each(former, snapshot, |source| {
                // SAFETY: only the stubs keep anything of this work.
                unsafe { memory.run(|| adopt_row(stubs, source)) };
                Ok(())
            })
        })
    })
}
