//! Begins a new epoch of a table when a transaction changes its write path.
//!
//! TRUNCATE and ALTER TABLE leave the path `wal` and return to it, and CREATE TABLE enters it. None of these counts, so
//! the decision is made at COMMIT.

use std::{cell::RefCell, collections::HashMap};

use coldfront_core::{watermark::EPOCH_PROPERTY, write::Action};
use pgrx::pg_sys;

use crate::{
    catalog::{table::Table, table_uuid},
    engine::{transaction::Write, write},
    error::Result,
    pg::{catalog, handles::OpenRel, xact},
    txn,
    watermark::lake,
};

thread_local! {
    /// The foreign tables whose path was switched, with the transaction and whether it was `wal` before.
    static SWITCHED: RefCell<Vec<(i64, pg_sys::Oid, bool)>> = const { RefCell::new(Vec::new()) };
}

/// Records the path of a table that is about to be switched, unless the transaction has created the table.
pub fn note_path(foreign_table: pg_sys::Oid) {
    let is_new = OpenRel::open(foreign_table, pg_sys::AccessShareLock).get().read(|entry| entry.rd_createSubid != 0);
    let (xid, is_wal) = (xact::current_id(), Table::of(foreign_table).is_some_and(|table| table.is_on_path_wal));
    SWITCHED.with_borrow_mut(|switched| {
        switched.retain(|(other, ..)| *other == xid);
        if !is_new && switched.iter().all(|(_, other, _)| *other != foreign_table) {
            switched.push((xid, foreign_table, is_wal));
        }
    });
}

/// Increases the epoch of each table that ends the transaction on another path.
pub fn begin_epochs() -> Result<()> {
    for (xid, foreign_table, was_wal) in SWITCHED.take() {
        // A note can be left over from a transaction that was rolled back.
        if !xact::has_id() || xid != xact::current_id() {
            continue;
        }
        xact::see_last_command();
        if Table::of(foreign_table).is_none_or(|table| table.is_on_path_wal == was_wal) {
            continue;
        }
        let table = catalog::cold_table(foreign_table).table;
        if table_uuid::registered_at(&table).is_some() {
            xact::with_snapshot(|| {
                txn::lock_table(&table);
                let head = lake::progress(&table, true)?.head;
                let action = Action::SetProperties(HashMap::from([
                    (EPOCH_PROPERTY.to_owned(), (head.epoch + 1).to_string()),
                    (lake::epoch_start_property(head.epoch + 1), head.sequence.to_string()),
                ]));
                write::apply(&table, vec![action], Write::Unseen, xact::writing_command())
            })?;
        }
    }
    Ok(())
}
