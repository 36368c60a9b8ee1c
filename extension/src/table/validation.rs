//! Validates the keys of a real table against rows that did not pass through the executor, and reads such rows for DDL.

pub mod duplicates;
pub(super) mod expressions;
pub(super) mod index_entries;
pub mod index_rows;
pub mod new_constraints;
pub(super) mod row_test;

use std::ptr::null_mut;

use coldfront_core::sqlstate;
use pgrx::{Spi, pg_sys};

use super::{cold_reader::ColdReader, lake::Lake, scan::cold_scan::Request};
use crate::{
    error::{Error, Result},
    pg::{
        catalog,
        gate::Unprivileged,
        handles::{OwnedSlot, Rel, Slot},
        interrupts,
        memory::in_temporary_context,
        node, switch, xact,
    },
};

/// Visits the cold rows of a locked table, with the columns and types that a running ALTER TABLE has given it.
///
/// # Safety
/// `visit` keeps no pointer to what it allocates in the current memory context, which is reset after each call.
pub unsafe fn for_each_cold_row(table: pg_sys::Oid, mut visit: impl FnMut(Slot<'_>) -> Result<()>) -> Result<()> {
    catalog::with_relation(table, pg_sys::NoLock, |opened| {
        let lake = Lake::of(opened)?.ok_or_else(|| {
            let message = format!("coldfront: cannot read the cold rows of {}", catalog::qualified_name(table));
            Error::refused(sqlstate::NOT_IN_PREREQUISITE_STATE, message, "Complete the restore first.")
        })?;
        xact::with_newest_snapshot(|snapshot| {
            let mut rows = ColdReader::open((opened, &lake), &Request::all(opened, snapshot));
            while rows.next()?.is_some() {
                interrupts::serve();
                // SAFETY: the condition on `visit` is the same.
                unsafe { in_temporary_context(|| visit(rows.row())) }?;
            }
            rows.close();
            Ok(())
        })
    })
}

/// Raises PostgreSQL's error if the rows violate a foreign key from or to the table or one of its parents.
pub fn check_foreign_keys(table: pg_sys::Oid) -> Result<()> {
    let keys = Spi::connect(|client| {
        let arguments = [table.into(), switch::is_privileged().into()];
        let rows = client.select(include_str!("../../sql/query/foreign_keys.sql"), None, &arguments)?;
        rows.map(|row| Ok((row.get(1)?, row.get::<String>(2)?, row.get(3)?, row.get(4)?, row.get(5)?)))
            .collect::<pgrx::spi::Result<Vec<_>>>()
    });
    for key in keys.map_err(|error| Error::value(sqlstate::INTERNAL, error.to_string()))? {
        let (Some(tgconstraint), Some(name), Some(child), Some(parent), Some(is_by_row)) = key else { continue };
        let lock = pg_sys::ShareRowExclusiveLock;
        let is_checked = catalog::with_relation(child, lock, |child| {
            catalog::with_relation(parent, lock, |parent| {
                // SAFETY: both tables are open. Like ALTER TABLE, this describes the constraint by a trigger.
                Unprivileged::enter(catalog::owner(child.oid()), |_| unsafe {
                    let (tgname, tgconstrrelid) = (node::c_string(&name), parent.oid());
                    let mut trigger = pg_sys::Trigger { tgname, tgconstraint, tgconstrrelid, ..Default::default() };
                    if is_by_row {
                        check_each_row(&raw mut trigger, child);
                    }
                    is_by_row || pg_sys::RI_Initial_Check(&raw mut trigger, child.as_ptr(), parent.as_ptr())
                })
            })
        });
        if !is_checked {
            let message = format!("coldfront: permission denied to validate the foreign key \"{name}\"");
            return Err(Error::refused(
                sqlstate::INSUFFICIENT_PRIVILEGE,
                message,
                "The role must see all rows of both tables.",
            ));
        }
    }
    Ok(())
}

/// Runs the trigger that checks a foreign key for each row of a table. It reads the referenced table as its owner. The
/// query of `RI_Initial_Check` would accept a period that the referenced rows cover only in part.
unsafe fn check_each_row(trigger: *mut pg_sys::Trigger, table: Rel<'_>) {
    // SAFETY: the slot was made for the table, and the call has the context of an AFTER INSERT trigger.
    xact::with_newest_snapshot(|snapshot| unsafe {
        let row = OwnedSlot::for_table(table);
        let (table, slot) = (table.as_ptr(), row.get().as_ptr());
        let scan = pg_sys::table_beginscan(table, snapshot.as_ptr(), 0, null_mut());
        while pg_sys::table_scan_getnextslot(scan, pg_sys::ScanDirection::ForwardScanDirection, slot) {
            interrupts::serve();
            let mut event = pg_sys::TriggerData {
                type_: pg_sys::NodeTag::T_TriggerData,
                tg_event: pg_sys::TRIGGER_EVENT_INSERT | pg_sys::TRIGGER_EVENT_ROW,
                tg_relation: table,
                tg_trigtuple: row.get().heap_tuple(),
                tg_trigslot: slot,
                tg_trigger: trigger,
                ..Default::default()
            };
            let mut call = pg_sys::FunctionCallInfoBaseData { context: (&raw mut event).cast(), ..Default::default() };
            let call = &raw mut call;
            in_temporary_context(|| _ = pg_sys::RI_FKey_check_ins(call));
        }
        pg_sys::table_endscan(scan);
    });
}
