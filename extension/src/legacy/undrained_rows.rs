//! Copies the undrained rows of a view to its new real table.
//!
//! From release 0.3.0 on, they are in the view's base table. Up to 0.2.0, they are in its delta, after the internal
//! columns and with positive numbers. Such a row is also the tombstone of the cold row that it replaces, if any.

use pgrx::{pg_extern, pg_sys};

use crate::{
    catalog::{real_tables, table::Table},
    delta::{
        self, heap_part,
        layout::{self, OWN_COLUMNS, column_map},
        read, row_identity,
        stubs::{Location, Stubs},
    },
    error::{Error, OrRaise, Result},
    pg::{
        handles::{OpenRel, OwnedSlot, Slot, SlotKind},
        locks,
        memory::RowMemory,
        privilege, xact,
    },
};

#[pg_extern]
fn _adopt_delta(table: pg_sys::Oid, former_delta: pg_sys::Oid) {
    // The rows are copied without any check of their types.
    if !privilege::is_superuser() {
        Error::value("42501", "coldfront: must be superuser to convert a delta").raise();
    }
    locks::relation_xact(table);
    let stubs = Table::foreign_table_of(table).and_then(delta::of).expect("the caller has created the delta");
    adopt(table, stubs, former_delta).or_raise();
}

/// The table has no indexes, and the caller has locked all three relations. The changes keep their numbers.
fn adopt(table: pg_sys::Oid, stubs: pg_sys::Oid, former_delta: pg_sys::Oid) -> Result<()> {
    let (lock, mut memory) = (pg_sys::RowExclusiveLock, RowMemory::new());
    let (table, former) = (OpenRel::open(table, lock), OpenRel::open(former_delta, lock));
    let (table, former) = (table.get(), former.get());
    let is_base_table = real_tables::is_real(former);
    let columns = column_map(table.descriptor(), former.descriptor(), if is_base_table { 0 } else { OWN_COLUMNS });
    let (row, command) = (OwnedSlot::new(table.descriptor(), SlotKind::Virtual), xact::writing_command());
    let adopt_row = |stubs: &Stubs<'_>, source: Slot<'_>| {
        source.deform_all();
        let successor = (is_base_table || layout::number(source) > 0).then(|| {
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
