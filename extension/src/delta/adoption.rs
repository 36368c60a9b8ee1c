//! Copies the undrained rows of a view to its new real table. They are in its base table, or in the delta of an earlier release.

use pgrx::{PgMemoryContexts, pg_sys};

use super::{
    bulk, heap_part,
    layout::{self, FILE, OWN_COLUMNS, POSITION, column_map},
    lookup, read, row_identity,
    stubs::Stubs,
};
use crate::{
    catalog::{real_tables, table::Table},
    error::{OrRaise, Result},
    pg::{catalog, locks, xact},
};

/// Locks a view and its tables, which no running statement of this session may use.
pub fn prepare(entry: &Table) {
    locks::relation_xact(entry.view());
    for table in Table::real_table_of(entry.cold()).into_iter().chain([entry.cold()]) {
        // SAFETY: the table is open.
        let check = |opened| unsafe { pg_sys::CheckTableNotInUse(opened, c"ALTER TABLE".as_ptr()) };
        catalog::with_relation(table, pg_sys::AccessExclusiveLock, check);
    }
    if let Some(delta) = lookup::of(entry.cold()) {
        xact::with_snapshot(|| bulk::settle(delta)).or_raise();
    }
}

/// The table has no indexes, and the caller has locked all three relations. The changes keep their numbers.
pub fn adopt(table: pg_sys::Oid, stubs: pg_sys::Oid, former_delta: pg_sys::Oid) -> Result<()> {
    let (lock, mut context) = (pg_sys::RowExclusiveLock, PgMemoryContexts::new("coldfront adopted row"));
    // SAFETY: all relations are open. A delta has the base types of the table's columns, whose values are the same.
    catalog::with_relation(table, lock, |table| unsafe {
        catalog::with_relation(former_delta, lock, |former| {
            let is_base_table = real_tables::is_real(former);
            let columns = column_map((*table).rd_att, (*former).rd_att, if is_base_table { 0 } else { OWN_COLUMNS });
            let (row, command) = (
                pg_sys::MakeSingleTupleTableSlot((*table).rd_att, &raw const pg_sys::TTSOpsVirtual),
                xact::writing_command(),
            );
            let adopt_row = |stubs: &Stubs, source: *mut pg_sys::TupleTableSlot| {
                pg_sys::slot_getallattrs(source);
                let successor = (is_base_table || layout::is_row(source)).then(|| {
                    read::copy(source, row, &columns);
                    let tuple = pg_sys::heap_form_tuple((*table).rd_att, (*row).tts_values, (*row).tts_isnull);
                    pg_sys::heap_insert(table, tuple, command, 0, std::ptr::null_mut());
                    ((*tuple).t_self, row_identity::of(table, row).hash)
                });
                if !is_base_table && layout::is_change(source) {
                    let value = |at: usize| *(*source).tts_values.add(at);
                    let number = -(value(0).value() as i64).abs();
                    stubs.insert_tombstone((value(FILE), value(POSITION)), number, successor, command);
                }
            };
            let outcome = Stubs::with(stubs, lock, |stubs| {
                xact::with_newest_snapshot(|snapshot| {
                    heap_part::for_each(former, snapshot, |source| {
                        context.switch_to(|_| adopt_row(stubs, source));
                        context.reset();
                        Ok(())
                    })
                })
            });
            pg_sys::ExecDropSingleTupleTableSlot(row);
            outcome
        })
    })
}
