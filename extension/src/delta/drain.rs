//! Moves the recent changes of a table from PostgreSQL to the lake, exactly once and in one Iceberg snapshot.
//!
//! A drain deletes the undrained rows and the tombstones, and sends both to the engine. The deletions and the new
//! Iceberg snapshot belong to one [joint commit](crate::txn::commit). With two commits, a reader or a crash between
//! them would find the rows twice or not at all.
//!
//! The drain first waits for the transactions that update, delete or lock such rows, and only then takes its snapshot.
//! Otherwise it could copy a row to the lake while another transaction was replacing it. Rows that are inserted
//! meanwhile are invisible to that snapshot, and stay for the next drain.
//!
//! Before it commits, the drain compares the rows that PostgreSQL has deleted with those that the new snapshot lists.

use coldfront_core::{
    commit::Running,
    frame::{Kind, Scope},
    ident::TableRef,
    sqlstate,
    upkeep::Upkeep,
    write::{Action, RowIds},
};
use pgrx::pg_sys;
use roaring::RoaringTreemap;

use super::{
    backlog, base_snapshots, conflicts, heap_drain, heap_part,
    hot_rows::{self, Batch},
    layout, lookup,
    row_versions::Moved,
    search, shmem, stale_snapshot, tokens, unverified,
};
use crate::{
    catalog::{lake, registry, row_cutoff::RowCutoff, table::Table},
    engine::{
        client::{Interrupts, decode},
        row_set::RowSet,
        session,
        transaction::{Drain, Write},
        write,
    },
    error::{Error, Result},
    pg::{
        catalog::{self, ColdTable},
        handles::{OpenRel, RegisteredSnapshot},
        interrupts, locks,
        scans::HeapScan,
        xact,
    },
    txn::{self, joint, row_sender::RowSender},
};

/// The rows that a drain has sent to the engine.
struct Sent {
    /// The number of rows that were removed from the delta.
    moved: u64,
    /// The number of deleted rows that the lake must gain. Tombstones are not among them.
    removed: u64,
    /// The number of rows in data files that they update or delete.
    replaced: u64,
    changed_files: u64,
    actions: Vec<Action>,
    /// The transactions whose rows the drain did not see.
    running: Running,
    versions: Moved,
}

/// Takes the locks of a drain.
fn prepare(cold: &ColdTable, foreign_table: pg_sys::Oid) -> Result<()> {
    txn::refuse_read_only(&cold.relation);
    // DDL drains with the table locked, so it can verify that the snapshot misses nothing. Where every writer drains at
    // COMMIT, the transaction finds only its own rows.
    let is_ddl = xact::uses_transaction_snapshot() && stale_snapshot::is_locked_exclusively(foreign_table);
    if xact::uses_transaction_snapshot() && !is_ddl && !session::with(|s| s.txn.shared_tables().contains(&cold.table)) {
        return Err(Error::refused(
            sqlstate::ACTIVE_SQL_TRANSACTION,
            format!("coldfront: cannot drain {} at isolation level REPEATABLE READ or SERIALIZABLE", cold.relation),
            "Use READ COMMITTED.",
        ));
    }
    lake::require_configured()?;
    if let Some(table) = heap_part::to_drain(foreign_table) {
        // Writers and DDL lock the table before its rows too.
        locks::relation_to_write(table);
    }
    // The drain moves rows, so it excludes transactions that update or delete them.
    locks::rows_xact(&cold.table.to_string(), true);
    txn::lock_table(&cold.table);
    session::ensure_connected()?;
    session::with(|s| s.txn.mark_used());
    if is_ddl {
        stale_snapshot::refuse_stale_snapshot(foreign_table)?;
    }
    Table::of(foreign_table).iter().try_for_each(Table::require_real_table)
}

/// Returns the numbers of the changes on which a drain in this transaction would fail.
pub fn find_conflicts(foreign_table: pg_sys::Oid, delta: pg_sys::Oid) -> Result<RoaringTreemap> {
    let cold = catalog::cold_table(foreign_table);
    prepare(&cold, foreign_table)?;
    let snapshot = RegisteredSnapshot::latest();
    conflicts::find(delta, snapshot.get(), &cold.table.to_string(), Scope::Write, &mut RoaringTreemap::new())
}

/// Drains a delta in this transaction; returns how many rows left it.
pub fn run(foreign_table: pg_sys::Oid, delta: pg_sys::Oid) -> Result<u64> {
    run_with_batch(foreign_table, delta, &mut Batch::default())
}

/// Like [`run`], and also moves rows of a table that is tiered by rows.
pub fn run_with_batch(foreign_table: pg_sys::Oid, delta: pg_sys::Oid, batch: &mut Batch) -> Result<u64> {
    drain(foreign_table, delta, batch, false)
}

/// Like [`run`], when no statement can be using the table any more.
pub fn run_at_commit(foreign_table: pg_sys::Oid, delta: pg_sys::Oid) -> Result<u64> {
    drain(foreign_table, delta, &mut Batch::default(), true)
}

fn drain(foreign_table: pg_sys::Oid, delta: pg_sys::Oid, batch: &mut Batch, is_commit: bool) -> Result<u64> {
    let cold = catalog::cold_table(foreign_table);
    prepare(&cold, foreign_table)?;
    let mut begun = shmem::begin(delta);
    let table = heap_part::to_drain(foreign_table);
    let Sent { moved, removed, replaced, changed_files, mut actions, running, versions } =
        move_rows(cold.clone(), delta, table, batch, is_commit)?;
    base_snapshots::clear(&cold.table);
    begun.changed_files = changed_files;
    let has_rows = moved + replaced > 0;
    begun.has_moved = has_rows || shmem::owes_mark(delta);
    if begun.has_moved {
        let oldest_xid = running.earlier.iter().copied().chain(running.from).min().unwrap_or(0);
        actions.extend(tokens::mark(running).into_iter().chain(backlog::note(delta, has_rows)));
        let kind = if has_rows { Write::Drained } else { Write::Unseen };
        let written = write::apply(&cold.table, actions, kind, xact::writing_command())?;
        if written.deleted != replaced {
            return Err(conflict(&cold, replaced.abs_diff(written.deleted)));
        }
        if written.inserted != removed {
            return Err(lost_rows(&cold, &begun, removed, written.inserted));
        }
        if written.has_foreign_rows && removed > 0 {
            set_duplicates_aside(&cold.table, oldest_xid)?;
        }
    }
    if let Some(table) = table.filter(|_| !versions.is_empty()) {
        versions.record(table);
    }
    session::with(|s| {
        let own = s.txn.delta_writes().iter().find(|(written, _)| *written == delta);
        begun.own_writes = own.map(|(_, amount)| *amount).unwrap_or_default();
        s.txn.add_drain(begun);
    });
    // From now on, stubs get the transaction's first command ID. The next statement must see those, even if no row has moved.
    xact::writing_command();
    Ok(moved)
}

/// Another program may have added one of the drained keys after PostgreSQL had checked it.
fn set_duplicates_aside(table: &TableRef, oldest_xid: u64) -> Result<()> {
    let keys = xact::with_any_snapshot(|| txn::commit::keys_of(table));
    if keys.is_empty() {
        return Ok(());
    }
    let action = Action::SetDuplicatesAside { keys, oldest_xid: oldest_xid as i64, next_xid: xact::next_id() as i64 };
    write::apply(table, vec![action], Write::Drained, xact::writing_command()).map(drop)
}

/// Drains, before COMMIT, the real tables on the write path `lake`, and the tables in which the transaction has changed rows
/// and that other servers also write. Those servers could otherwise change the same rows.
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
            // ALTER TABLE and DROP TABLE have drained the deltas that they have dropped.
            if catalog::relation_kind(delta) == 0 {
                continue;
            }
            let foreign_table = catalog::relation_oid("coldfront_cold", &catalog::schema_and_name(delta).1).into();
            let table = catalog::cold_table(foreign_table).table;
            if session::with(|s| s.txn.shared_tables().contains(&table)) {
                run_at_commit(foreign_table, delta)?;
            }
        }
        Ok(())
    })
}

/// Has the engine rewrite, before COMMIT, the changed files of the tables that are set to copy-on-write.
pub fn copy_on_write() -> Result<()> {
    if session::with(|s| !s.txn.needs_commit() || s.txn.dirty().is_empty()) {
        return Ok(());
    }
    let tables: Vec<TableRef> = session::with(|s| {
        s.refuse_doomed()?;
        decode(&s.connection()?.call(Kind::Upkeep, Kind::Done, &Upkeep::TablesToCopy, Interrupts::Serve)?)
    })?;
    for table in tables {
        xact::see_last_command();
        // No user code runs any more, and the changes of all committed transactions matter.
        xact::as_read_committed(|| {
            xact::with_snapshot(|| match free_positions(&table)? {
                true => {
                    write::apply(&table, vec![Action::CopyOnWrite], Write::Unseen, xact::writing_command()).map(drop)
                }
                false => Ok(()),
            })
        })?;
    }
    Ok(())
}

/// Makes sure that no undrained change refers to the position of a row. Drains and bulk writes have the lock already.
/// Raw SQL and the archiver could deadlock if they waited for it, so they may leave their delete files to the compactor.
fn free_positions(table: &TableRef) -> Result<bool> {
    let name = table.to_string();
    let Some(entry) = registry::entry(|entry| entry.iceberg_table == name) else { return Ok(true) };
    if !locks::try_rows_xact(&name) {
        return Ok(false);
    }
    match lookup::of(entry.cold()).filter(|delta| search::has_stored_rows(*delta)) {
        Some(_) if session::with(|s| s.txn.bypasses_delta(table)) => Ok(false),
        Some(delta) => run_at_commit(entry.cold(), delta).map(|_| true),
        None => Ok(true),
    }
}

/// Empties a delta and the heap part of its table, if any, and sends their rows to the engine.
fn move_rows(
    cold: ColdTable,
    delta: pg_sys::Oid,
    table: Option<pg_sys::Oid>,
    batch: &mut Batch,
    is_commit: bool,
) -> Result<Sent> {
    let hot_tier = table.filter(|_| heap_part::undrained(delta).is_none());
    let hot_tier = hot_tier.map(|table| OpenRel::table(table, pg_sys::RowExclusiveLock));
    let delta = OpenRel::table(delta, pg_sys::RowExclusiveLock);
    let snapshot = RegisteredSnapshot::latest();
    let (running, mut versions) = (xact::running(snapshot.get()), Moved::default());
    let (mut removed, mut sender) = match (table, &hot_tier) {
        (_, Some(table)) => (0, Some(RowSender::of_table(cold, table.get())?)),
        (Some(table), None) => {
            let (removed, sender) = heap_drain::drain(table, cold, snapshot.get(), is_commit, &mut versions)?;
            (removed, Some(sender))
        }
        (None, None) => (0, None),
    };
    let mut scan = HeapScan::begin(delta.get(), snapshot.get());
    let (mut tombstones, mut replaced, mut updated, mut gone) = (0, 0, Vec::new(), RowSet::default());
    while let Some(slot) = scan.next() {
        interrupts::serve();
        slot.deform_all();
        if layout::is_change(slot) {
            layout::add_rows(slot, &mut gone)?;
            replaced += layout::count(slot, false);
            updated.extend(hot_tier.as_ref().and_then(|_| layout::successor(slot)));
        }
        tombstones += layout::count(slot, true);
        delta.get().delete_row(slot.tid());
    }
    drop(scan);
    if let Some(table) = hot_tier.as_ref().map(OpenRel::get)
        && let Some((cutoff, sender)) = RowCutoff::of(table.oid()).zip(sender.as_mut())
    {
        // SAFETY: the sender was created for the hot tier.
        removed +=
            unsafe { hot_rows::drain((table, &cutoff), (updated, batch), snapshot.get(), (sender, &mut versions)) }?;
    }
    // None of these is needed during the wait for the engine.
    drop((hot_tier, snapshot, delta));
    let mut actions = Vec::from_iter(sender.map_or(Ok(None), |mut sender| sender.end_input())?);
    actions.extend(gone.send()?.map(|input| Action::Delete(RowIds::Input(input))));
    let (moved, changed_files) = (removed + tombstones, gone.files().count() as u64);
    Ok(Sent { moved, removed, replaced, changed_files, actions, running, versions })
}

/// Returns the error for a snapshot that does not have the deleted rows, and records it for `coldfront.check()`.
fn lost_rows(cold: &ColdTable, begun: &Drain, removed: u64, inserted: u64) -> Error {
    let detail = format!("{removed} rows left PostgreSQL, but the new Iceberg snapshot adds {inserted}");
    let error = unverified::error(&cold.relation, format!("{detail}."));
    // The drain worker records its own failures.
    if !xact::is_background_worker() {
        shmem::fail(begun, &format!("{error}: {detail}"), false);
    }
    error
}

/// Returns the error for changes whose rows are no longer in the data files.
fn conflict(cold: &ColdTable, rows: u64) -> Error {
    if session::with(|s| s.txn.shared_tables().contains(&cold.table)) {
        // The changes roll back with this transaction, so no conflict remains to be resolved.
        return joint::serialization_failure(
            "Another program, or a server that presumed this one dead, has changed the table.",
        );
    }
    conflicts::error(&cold.relation, rows)
}
