//! Moves the rows of a delta to the files: one Iceberg commit for whatever has gathered, exactly once.
//!
//! The commit names the rows it brought in a property of the table, so that the two are never apart. Where PostgreSQL did not
//! learn of an earlier commit, these rows are taken out of the delta and not sent again.

use coldfront_core::{frame::Scope, ident::TableRef, quote, ranges, sqlstate};
use pgrx::pg_sys;
use roaring::RoaringTreemap;

use super::{OWN_COLUMNS, base_snapshots, conflicts, divergence, overlay, read, shmem, stale_snapshot};
use crate::{
    catalog::lake,
    convert::target::targets,
    engine::{query, row_batches::RowBatches, session, transaction::Write},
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

/// Property of an Iceberg table: the transaction of the last drain, and numbers of the rows that it brought or that an earlier
/// one did of which PostgreSQL had not learned by then, such as `734:1-5,9`. Each server of several has one of its own, with its
/// number behind a dot.
const PROPERTY: &str = "coldfront.drained";

pub(super) fn property() -> String {
    gucs::node().map_or_else(|| PROPERTY.to_owned(), |node| format!("{PROPERTY}.{}", node.number()))
}

/// Takes the locks of a drain. If an earlier drain was interrupted, returns the numbers of the rows that it brought to the lake.
fn prepare(cold: &ColdTable, foreign_table: pg_sys::Oid, delta: pg_sys::Oid) -> Result<Option<RoaringTreemap>> {
    txn::refuse_read_only(&cold.relation);
    // DDL drains with the table locked, so it can verify that the snapshot misses nothing.
    if xact::uses_transaction_snapshot() && !stale_snapshot::is_locked_exclusively(foreign_table) {
        return Err(Error::refused(
            sqlstate::ACTIVE_SQL_TRANSACTION,
            format!("coldfront: {} cannot be drained in a transaction with one snapshot", cold.relation),
            "Use READ COMMITTED.",
        ));
    }
    lake::require_configured()?;
    // Nobody may be about to change a row that moves.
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

/// Numbers of the changes at which a drain in this transaction would fail.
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
    let moved = unsafe { move_rows(cold.clone(), delta, &mut known) }?;
    base_snapshots::clear(&cold.table);
    if moved > 0 || must_settle {
        let value = format!("{}:{}", xact::current_id(), ranges::encode(&known));
        let set =
            format!("ALTER TABLE {} SET ({} = {})", cold.table, quote::literal(&property()), quote::literal(&value));
        session::exec(&set, &cold.table, Write::Drained)?;
    }
    begun.has_moved = moved > 0;
    session::with(|s| s.txn.add_drain(begun));
    Ok(moved)
}

/// Before COMMIT: drains relations whose rows the transaction has changed, and that other servers write too. Without that they
/// would change the same rows.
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

/// Deletes the rows of a delta and does in the lake what those say that are not `known`, whose numbers join the others.
unsafe fn move_rows(cold: ColdTable, delta: pg_sys::Oid, known: &mut RoaringTreemap) -> Result<u64> {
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
        sender.finish()?;
        if let Some(input) = gone.finish()? {
            delete(&cold, input, replaced)?;
        }
        Ok(moved)
    }
}

/// Deletes the rows of the files that an input names.
fn delete(cold: &ColdTable, input: u64, rows: u64) -> Result<()> {
    let sql = format!(
        "DELETE FROM {} AS t USING coldfront_input({input}) AS g WHERE t.filename = g.c0 AND t.file_row_number = g.c1",
        cold.table
    );
    let deleted = session::exec(&sql, &cold.table, Write::Rows)?;
    if deleted == rows {
        return Ok(());
    }
    if session::with(|s| s.txn.shared_tables().contains(&cold.table)) {
        // Nothing of this transaction stays here, so that there is nothing to mend either.
        return Err(joint::serialization_failure("Another server did so while this one was taken for dead."));
    }
    Err(conflicts::error(&cold.relation, rows.abs_diff(deleted)))
}

/// Numbers of the rows that open drains have brought to the lake, in the state that this transaction will build on.
fn in_lake(table: &TableRef, open: &[OpenDrain]) -> Result<RoaringTreemap> {
    let mut known = RoaringTreemap::new();
    // Otherwise the last drain that the lake took is one that PostgreSQL knows of.
    if let Some((by, numbers)) = last_of(table, query::rows_for_write, &known_as())?
        && open.iter().any(|drain| drain.by == by)
    {
        for range in ranges::decode(&numbers).ok_or_else(|| unreadable(table, &numbers))? {
            known.insert_range(range);
        }
    }
    Ok(known)
}

/// Properties that may be this server's: one that got its number since has left the property without.
pub(super) fn known_as() -> [String; 2] {
    [property(), PROPERTY.to_owned()]
}

/// The transaction of the last drain that the lake has by one of these properties, and the numbers of its rows.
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
        detail: Some(format!("It is \"{text}\", and tells which rows the table has already.")),
        hint: Some("Somebody changed it. Put back the value that an older metadata file of the table has.".into()),
    }
}
