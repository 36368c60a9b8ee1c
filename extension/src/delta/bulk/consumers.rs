//! Decides whether logical decoding needs the changes of a table, which must then go through its heap part.
//!
//! A new slot waits for the transactions that have an ID, and its snapshot includes their rows. A write gets its ID before
//! it looks for slots, and can therefore ignore later ones. A slot of a standby can escape that look, so each write that
//! bypasses the heap part [says so in the WAL](replication::log_bypass).

use coldfront_core::{frame::Kind, ident::TableRef, sqlstate, upkeep::Upkeep};
use pgrx::pg_sys;

use super::{
    write::{BulkWrite, Phase},
    write_list,
};
use crate::{
    catalog::{registry, table::Table},
    delta::conflicts,
    engine::{
        client::{Interrupts, decode},
        copy_guard, session,
    },
    error::{Error, OrRaise, Result},
    mesh,
    pg::{catalog, inval, locks, replication, xact},
    txn::row_sender::ModifyKind,
};

/// An element of the answer to [`Upkeep::NewSnapshots`].
type NewSnapshot = (TableRef, Option<i64>, Option<i64>);

/// Any published action counts for an insert or an update, because a row that moves between partitions is sent as other
/// actions than its statement's. A publication without deletions lets retention remove whole files.
fn is_published(table: pg_sys::Oid, kind: ModifyKind) -> bool {
    // A publication is created without a lock that a writer would notice.
    inval::accept();
    let actions = catalog::with_relation(table, pg_sys::NoLock, replication::published_actions);
    actions.deletes || (kind != ModifyKind::Delete && actions.inserts_or_updates)
}

/// Whether a write that is about to change the rows of a locked table may bypass the heap part. It may not while the
/// lake is closed to this server either.
pub fn permit_bypass(table: pg_sys::Oid, kind: ModifyKind) -> bool {
    if replication::is_logical() {
        xact::current_id();
    }
    let is_refused = || {
        let cold = Table::of(table).and_then(|described| described.foreign_table).map(catalog::cold_table);
        cold.is_some_and(|cold| copy_guard::refuses(&cold.table).or_raise())
    };
    !is_published(table, kind) && !replication::may_have_slot_for_all_tables() && !is_refused()
}

/// Serves the publications that have appeared during the statement of a write, which is about to be completed.
pub(super) fn end_statement(write: &BulkWrite, relation: &str) -> Result<()> {
    if replication::is_logical() && write.rows.get() > 0 && is_published(write.heap_part, write.kind) {
        // The write has kept neither the old versions of rows nor the rows of files.
        let is_applied = write.settled.get().is_some_and(|settled| settled.applied_by.is_some());
        if write.kind != ModifyKind::Insert || write.is_referenced.get() || is_applied {
            return Err(missed(relation));
        }
        write.phase.set(Phase::Local);
    }
    Ok(())
}

/// Takes the lock that [`guard_raw_sql`] will need if a statement removes rows. Drains take it before the write lock too.
pub fn await_writers(table: &TableRef, sql: &str) {
    let name = table.to_string();
    let described = registry::entry(|entry| entry.iceberg_table == name).and_then(|entry| Table::of(entry.cold()));
    let is_insert = sql.split_whitespace().next().is_some_and(|verb| verb.eq_ignore_ascii_case("INSERT"));
    let is_too_late = session::with(|s| s.txn.holds_lock(table));
    if !is_insert && !is_too_late && !mesh::is_member() && described.is_some_and(|table| table.is_on_path_wal) {
        locks::rows_xact(&name, true);
    }
}

/// Runs raw SQL, and fails if it has changed rows that logical decoding expects, or that have undrained changes. The error
/// rolls the statement back. In a mesh, the publications and slots may serve only members, which get the rows from the lake,
/// and no change of a cold row outlasts its transaction.
pub fn guard_raw_sql<T>(run: impl FnOnce() -> T) -> Result<T> {
    if mesh::is_member() {
        return Ok(run());
    }
    let (before, result) = (new_snapshots()?, run());
    for (changed, _, removal) in new_snapshots()?.into_iter().filter(|snapshot| !before.contains(snapshot)) {
        let name = changed.to_string();
        let entry = registry::entry(|entry| entry.iceberg_table == name);
        let Some(entry) = entry else { continue };
        let has_removed = removal.is_some() && before.iter().all(|(.., earlier)| *earlier != removal);
        if has_removed && let Some(delta) = Table::of(entry.cold()).and_then(|table| table.delta) {
            // An open transaction may have changed the same rows, and a later one must not find them before this commits.
            if Table::of(entry.cold()).is_some_and(|table| table.is_on_path_wal) {
                locks::rows_xact(&name, true);
                locks::files_xact(&name, true);
            }
            refuse_raw_write(delta, &name, &entry.relation())?;
        }
        let Some(table) = Table::real_table_of(entry.cold()).filter(|_| replication::is_logical()) else { continue };
        let relation = catalog::qualified_name(table);
        locks::relation_to_read(table);
        if !permit_bypass(table, ModifyKind::Update) {
            return Err(Error::refused(
                sqlstate::NOT_IN_PREREQUISITE_STATE,
                format!(
                    "coldfront: raw SQL cannot change rows of {relation}, because logical decoding would miss that"
                ),
                "Change the table with PostgreSQL's own statements.",
            ));
        }
        replication::log_bypass(&relation);
    }
    Ok(result)
}

fn new_snapshots() -> Result<Vec<NewSnapshot>> {
    session::ensure_connected()?;
    session::with(|s| {
        decode(&s.connection()?.call(Kind::Upkeep, Kind::Done, &Upkeep::NewSnapshots, Interrupts::Serve)?)
    })
}

/// Fails if raw SQL has removed a row that an undrained change identifies, or one that a pending write does.
pub fn refuse_raw_write(delta: pg_sys::Oid, source: &str, relation: &str) -> Result<()> {
    xact::with_snapshot(|| {
        let mut changes = write_list::pending(delta).into_iter().filter(|write| write.kind != ModifyKind::Insert);
        changes.try_for_each(|write| write.materialize())?;
        conflicts::refuse_raw_write(delta, source, relation)
    })
}

/// Repeats that check before COMMIT. A cursor can have read a row before raw SQL removed it, and have changed it since.
pub fn before_commit() -> Result<()> {
    if !session::with(|s| s.txn.has_raw_writes() && !s.txn.delta_writes().is_empty()) || mesh::is_member() {
        return Ok(());
    }
    xact::see_last_command();
    for (changed, ..) in new_snapshots()?.into_iter().filter(|(.., removal)| removal.is_some()) {
        let name = changed.to_string();
        if let Some(entry) = registry::entry(|entry| entry.iceberg_table == name)
            && let Some(delta) = Table::of(entry.cold()).and_then(|table| table.delta)
        {
            refuse_raw_write(delta, &name, &entry.relation())?;
        }
    }
    Ok(())
}

fn missed(relation: &str) -> Error {
    Error::refused(
        sqlstate::SERIALIZATION_FAILURE,
        format!("coldfront: a publication that was created concurrently would miss changes of {relation}"),
        "Retry the transaction.",
    )
}
