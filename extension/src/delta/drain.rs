//! Moves the rows of a delta to data files, exactly once and in one Iceberg snapshot.
//!
//! The same commit records the numbers of the rows in a table property. If PostgreSQL failed to commit after an earlier
//! drain, the rows listed there are removed from the delta without being sent again.

use coldfront_core::{
    frame::Scope,
    ident::TableRef,
    quote, ranges, sqlstate,
    write::{Action, RowIds},
};
use pgrx::pg_sys;
use roaring::RoaringTreemap;

use super::{OWN_COLUMNS, base_snapshots, conflicts, divergence, overlay, read, shmem, stale_snapshot};
use crate::{
    catalog::lake,
    convert::target::targets,
    engine::{query, row_batches::RowBatches, session, transaction::Write, write},
    error::{Error, Result},
    gucs,
    pg::{
        catalog::{self, ColdTable},
        interrupts, locks, xact,
    },
    txn::{
        self,
        joint::{self, OpenDrain},
        row_sender::RowSender,
    },
};

/// The table property that holds the transaction ID of the last drain and the numbers of its rows, such as `734:1-5,9`.
/// The numbers include those of interrupted earlier drains. In a mesh, each server appends a dot and its node number.
const PROPERTY: &str = "coldfront.drained";

/// The rows that a drain has sent to the engine.
struct Sent {
    /// The number of rows that were removed from the delta.
    moved: u64,
    /// The number of rows in data files that they update or delete.
    replaced: u64,
    actions: Vec<Action>,
}

pub(super) fn property() -> String {
    gucs::node().map_or_else(|| PROPERTY.to_owned(), |node| format!("{PROPERTY}.{}", node.number()))
}

/// Takes the locks of a drain. If an earlier drain was interrupted, returns the numbers of the rows that it committed.
fn prepare(cold: &ColdTable, foreign_table: pg_sys::Oid, delta: pg_sys::Oid) -> Result<Option<RoaringTreemap>> {
    txn::refuse_read_only(&cold.relation);
    // DDL drains with the table locked, so it can verify that the snapshot misses nothing.
    if xact::uses_transaction_snapshot() && !stale_snapshot::is_locked_exclusively(foreign_table) {
        return Err(Error::refused(
            sqlstate::ACTIVE_SQL_TRANSACTION,
            format!("coldfront: cannot drain {} at isolation level REPEATABLE READ or SERIALIZABLE", cold.relation),
            "Use READ COMMITTED.",
        ));
    }
    lake::require_configured()?;
    // The drain moves rows, so it excludes transactions that update or delete them.
    locks::rows_xact(&cold.table.to_string(), true);
    txn::lock_table(&cold.table);
    session::ensure_connected()?;
    session::with(|s| s.txn.mark_used());
    stale_snapshot::refuse_stale_snapshot(foreign_table)?;
    let open = joint::open_drains(&cold.table)?;
    let known = if open.is_empty() { None } else { Some(in_lake(&cold.table, &open)?) };
    divergence::refuse_drained_elsewhere(&cold.table, foreign_table, delta)?;
    Ok(known)
}

/// Returns the numbers of the changes on which a drain in this transaction would fail.
pub fn find_conflicts(foreign_table: pg_sys::Oid, delta: pg_sys::Oid) -> Result<RoaringTreemap> {
    let cold = catalog::cold_table(foreign_table);
    let mut known = prepare(&cold, foreign_table, delta)?.unwrap_or_default();
    // SAFETY: the snapshot is registered while it is used.
    unsafe {
        let snapshot = pg_sys::RegisterSnapshot(pg_sys::GetLatestSnapshot());
        let found = conflicts::find(delta, snapshot, &cold.table.to_string(), Scope::Write, &mut known);
        pg_sys::UnregisterSnapshot(snapshot);
        found
    }
}

/// Drains a delta in this transaction; returns how many rows left it.
pub fn run(foreign_table: pg_sys::Oid, delta: pg_sys::Oid) -> Result<u64> {
    let cold = catalog::cold_table(foreign_table);
    let interrupted = prepare(&cold, foreign_table, delta)?;
    // An interrupted drain has to be settled once, even if its rows have been set aside since.
    let has_drained =
        session::with(|s| s.txn.dirty().iter().any(|d| d.table == cold.table && d.write == Write::Drained));
    let must_settle = interrupted.is_some() && !has_drained;
    let mut known = interrupted.unwrap_or_default();
    let mut begun = shmem::begin(delta);
    // SAFETY: `delta` belongs to the foreign table.
    let Sent { moved, replaced, mut actions } = unsafe { move_rows(cold.clone(), delta, &mut known) }?;
    base_snapshots::clear(&cold.table);
    if moved > 0 || must_settle {
        let value = format!("{}:{}", xact::current_id(), ranges::encode(&known));
        actions.push(Action::SetProperties([(property(), value)].into()));
        let written = write::apply(&cold.table, actions, Write::Drained, xact::writing_command())?;
        if written.deleted != replaced {
            return Err(conflict(&cold, replaced.abs_diff(written.deleted)));
        }
    }
    begun.has_moved = moved > 0;
    session::with(|s| s.txn.add_drain(begun));
    Ok(moved)
}

/// Drains, before COMMIT, the tables in which the transaction has changed rows and that other servers also write.
/// Those servers could otherwise change the same rows.
pub fn drain_shared() -> Result<()> {
    let written =
        session::try_with(
            |s| if s.txn.shared_tables().is_empty() { Vec::new() } else { s.txn.delta_writes().to_vec() },
        );
    let written = written.unwrap_or_default();
    if written.is_empty() {
        return Ok(());
    }
    xact::see_last_command();
    xact::with_snapshot(|| {
        for (delta, _) in written {
            let foreign_table = catalog::relation_oid("coldfront_cold", &catalog::schema_and_name(delta).1).into();
            let table = catalog::cold_table(foreign_table).table;
            if session::with(|s| s.txn.shared_tables().contains(&table)) {
                run(foreign_table, delta)?;
            }
        }
        Ok(())
    })
}

/// Empties a delta. Rows whose numbers are not in `known` are sent to the engine, and their numbers are added.
unsafe fn move_rows(cold: ColdTable, delta: pg_sys::Oid, known: &mut RoaringTreemap) -> Result<Sent> {
    // SAFETY: the relation is open and the snapshot registered as long as they are used; an error ends both.
    unsafe {
        let delta = pg_sys::table_open(delta, pg_sys::RowExclusiveLock as i32);
        let mut gone = RowBatches::new(targets(delta, overlay::is_identity)?, false);
        let mut sender = RowSender::of_table(cold.clone(), delta, OWN_COLUMNS)?;
        let snapshot = pg_sys::RegisterSnapshot(pg_sys::GetLatestSnapshot());
        let scan = pg_sys::table_beginscan(delta, snapshot, 0, std::ptr::null_mut());
        let slot = pg_sys::table_slot_create(delta, std::ptr::null_mut());
        let (mut moved, mut replaced) = (0, 0);
        while pg_sys::heap_getnextslot(scan, pg_sys::ScanDirection::ForwardScanDirection, slot) {
            interrupts::serve();
            pg_sys::slot_getallattrs(slot);
            if known.insert(((*(*slot).tts_values).value() as i64).unsigned_abs()) {
                if read::is_change(slot) {
                    gone.add(slot)?;
                    replaced += 1;
                }
                if read::is_row(slot) {
                    sender.add(slot)?;
                }
            }
            pg_sys::simple_heap_delete(delta, &raw mut (*slot).tts_tid);
            moved += 1;
        }
        pg_sys::ExecDropSingleTupleTableSlot(slot);
        pg_sys::table_endscan(scan);
        pg_sys::UnregisterSnapshot(snapshot);
        pg_sys::table_close(delta, pg_sys::NoLock as i32);
        let mut actions = Vec::from_iter(sender.end_input()?);
        actions.extend(gone.finish()?.map(|input| Action::Delete(RowIds::Input(input))));
        Ok(Sent { moved, replaced, actions })
    }
}

/// Returns the error for changes whose rows are no longer in the data files.
fn conflict(cold: &ColdTable, rows: u64) -> Error {
    if session::with(|s| s.txn.shared_tables().contains(&cold.table)) {
        // The changes roll back with this transaction, so no conflict remains to be resolved.
        return joint::serialization_failure("Another server changed the table while this one was presumed dead.");
    }
    conflicts::error(&cold.relation, rows)
}

/// Returns the numbers of the rows that interrupted drains have committed to the state that this transaction builds on.
fn in_lake(table: &TableRef, open: &[OpenDrain]) -> Result<RoaringTreemap> {
    let mut known = RoaringTreemap::new();
    // If the last drain in the lake is not an interrupted one, PostgreSQL has committed it too.
    if let Some((by, numbers)) = last_of(table, query::rows_for_write, &known_as())?
        && open.iter().any(|drain| drain.by == by)
    {
        for range in ranges::decode(&numbers).ok_or_else(|| unreadable(table, &numbers))? {
            known.insert_range(range);
        }
    }
    Ok(known)
}

/// Returns the properties that this server may have written, after and before it got a node number.
pub(super) fn known_as() -> [String; 2] {
    [property(), PROPERTY.to_owned()]
}

/// Returns the transaction ID and the row numbers of the last drain that one of these properties records.
pub(super) fn last_of(
    table: &TableRef,
    ask: fn(&str) -> Result<Vec<Vec<String>>>,
    properties: &[String],
) -> Result<Option<(i64, String)>> {
    let keys: Vec<String> = properties.iter().map(|property| quote::literal(property)).collect();
    let sql = format!(
        "SELECT value FROM iceberg_table_properties({}) WHERE key IN ({}) ORDER BY key DESC LIMIT 1",
        quote::literal(&table.to_string()),
        keys.join(", ")
    );
    let rows = ask(&sql)?;
    let Some(text) = rows.first().and_then(|row| row.first()) else { return Ok(None) };
    let (by, numbers) = text.split_once(':').ok_or_else(|| unreadable(table, text))?;
    Ok(Some((by.parse().map_err(|_| unreadable(table, text))?, numbers.to_owned())))
}

fn unreadable(table: &TableRef, text: &str) -> Error {
    Error::Refused {
        sqlstate: sqlstate::INTERNAL,
        message: format!("coldfront: the property {PROPERTY} of the Iceberg table {table} cannot be read"),
        detail: Some(format!("Its value is \"{text}\", but should list the rows of the last drain.")),
        hint: Some("Restore the value from an older metadata file of the table.".into()),
    }
}
