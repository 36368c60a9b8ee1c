//! Commits the engine's transaction together with PostgreSQL's. See `docs/internals/commit-protocol.md`.
//!
//! An Iceberg catalog has no two-phase commit, so a single step has to decide the outcome. If a drain committed to the
//! catalog first and PostgreSQL then crashed, its rows would be both in the lake and in the heap part.
//!
//! The embedded catalog is a table, so PostgreSQL's commit covers it. With a REST catalog, a transaction that has also
//! changed PostgreSQL, or several Iceberg tables, is *joint*. [`pre_commit`] records its Iceberg commit in a table,
//! PostgreSQL's commit record decides, and [`finish`] or a background worker publishes it afterward. Any other
//! transaction is *lone*, and its publication comes first and decides.

use std::cell::{Cell, RefCell};

use coldfront_core::{
    commit::{Keys, Plan, PlannedTable, Pointer, Protocol, State, rules},
    frame::{Committed, Kind},
    ident::TableRef,
    sqlstate,
};
use pgrx::{Spi, spi};

use super::{drops, publication};
use crate::{
    catalog::{embedded, lake_state, registry, server_identity, table::Table, table_uuid},
    engine::{
        client::{Interrupts, decode},
        copy_guard,
        session::{self, Session},
        transaction::Write,
    },
    error::{Error, Result},
    mesh,
    pg::{interrupts, locks, privilege, replication, timeout, xact},
};

thread_local! {
    /// The names of the tables of a joint commit that is published if PostgreSQL commits.
    static RECORDED: RefCell<Option<String>> = const { RefCell::new(None) };
    /// Whether the transaction may have left a tag or an unpublished commit.
    static NEEDS_RECOVERY: Cell<bool> = const { Cell::new(false) };
}

/// Prepares the engine's transaction and records it. This is the last point at which the transaction can fail.
pub fn pre_commit() -> Result<()> {
    if !session::with(|s| s.txn.needs_commit()) {
        return Ok(());
    }
    // The bookkeeping below assigns a transaction ID too.
    let changes_postgres = xact::has_id() || session::with(|s| s.txn.has_unseen());
    mesh::assert_claims()?;
    embedded::identity::verify()?;
    record_uuids()?;
    session::with(|s| s.refuse_doomed())?;
    let tables: Vec<TableRef> = publication::call(&Protocol::ChangedTables)?;
    let names = tables.iter().map(|table| format!("{}.{}", table.namespace, table.name)).collect::<Vec<_>>().join(", ");
    // A successor may be a rehearsal, whose original would accept a lone commit from an upgraded cluster as its own.
    let is_inherited = || tables.iter().any(copy_guard::is_inherited);
    let is_joint = !xact::is_on_standby() && (rules::is_joint(changes_postgres, tables.len()) || is_inherited());
    if embedded::is_used() && session::with(|s| s.txn.has_raw_writes()) {
        xact::with_snapshot(|| tables.iter().try_for_each(embedded::publish::note_raw_write))?;
    }
    let plan = (!embedded::is_used()).then(|| xact::with_snapshot(|| plan(&tables, is_joint))).transpose()?;
    NEEDS_RECOVERY.set(is_joint && plan.is_some());
    let Committed { moved, states, .. } = session::with(|s| prepare(s, plan.as_ref())).map_err(|error| {
        if tables.len() == 1
            && [sqlstate::SERIALIZATION_FAILURE, sqlstate::NOT_IN_PREREQUISITE_STATE].contains(&error.sqlstate())
        {
            NEEDS_RECOVERY.set(false);
        }
        name_tables(error, &names)
    })?;
    if plan.is_none() {
        xact::with_snapshot(|| embedded::publish(&moved))?;
        if !moved.is_empty() && !embedded::uses_default_warehouse() {
            // The engine forgets its record of a metadata file when it learns of the commit. If a crash then lost the
            // commit, the file would look like that of a clone.
            xact::force_sync_commit();
        }
        // The engine removes the files of a table that raw SQL has dropped when it learns of the commit.
        for metadata in moved.iter().filter(|moved| moved.purge).filter_map(|moved| moved.from.as_deref()) {
            embedded::log::removal_at_commit(&session::with(|s| s.files_to_purge(metadata, Interrupts::Serve))?);
        }
        return Ok(());
    }
    states.into_iter().try_for_each(|(table, state)| record(&table, state))?;
    xact::force_sync_commit();
    if is_joint {
        RECORDED.set(Some(names));
        return Ok(());
    }
    publish_lone(&names)
}

/// Locks the tables' commits, publishes their predecessors, and describes the commit for the engine.
fn plan(tables: &[TableRef], is_joint: bool) -> Result<Plan> {
    let mut names: Vec<String> = tables.iter().map(ToString::to_string).collect();
    names.sort();
    names.iter().for_each(|name| locks::commits_xact(name));
    let (server, (node, peers)) = (server_identity::server(), mesh::numbers()?);
    let mut plan = Plan {
        server,
        xid: 0,
        is_joint,
        is_synchronous: replication::is_synchronous(),
        is_background: xact::is_background_worker(),
        node,
        peers,
        tables: Vec::new(),
    };
    // Raw SQL can write on a standby, where nothing can be recorded.
    for table in tables.iter().filter(|_| !xact::is_on_standby()) {
        // A new table may replace one that is gone. The engine refuses any other commit of raw SQL after a pending one.
        if lake_state::writer(table).is_none() || session::with(|s| s.txn.has_created(table)) {
            publication::publish_if_shown(table)?;
        } else {
            publication::publish_pending(table)?;
        }
        let pointer = match (lake_state::newest(table)?.map(|row| row.state.pointer), lake_state::writer(table)) {
            (Some(pointer), Some(writer)) if pointer.is_unregistered => Pointer::new(writer),
            (Some(pointer), _) => pointer,
            (None, _) if is_joint => {
                Pointer { is_unregistered: true, ..Pointer::new(format!("{:x}", plan.server.origin.0)) }
            }
            (None, _) => continue,
        };
        let (drains, takes_over) =
            session::with(|s| (s.txn.write_to(table) == Write::Drained, s.txn.takes_over(table)));
        plan.xid = xact::current_id() as u64;
        let keys = if is_joint { keys_of(table) } else { Keys::default() };
        plan.tables.push(PlannedTable { table: table.clone(), pointer, drains, takes_over, keys });
    }
    Ok(plan)
}

/// Returns [`PlannedTable::keys`]. The query needs no lock on the table. The transaction's snapshot may show a key that has
/// been dropped, and that its writes were therefore free to repeat.
pub fn keys_of(table: &TableRef) -> Keys {
    let name = table.to_string();
    let entry = registry::entry(|entry| entry.iceberg_table == name);
    let Some(real_table) = entry.and_then(|entry| Table::real_table_of(entry.cold())) else { return Keys::default() };
    xact::see_last_command();
    let read = || xact::latest_value_for(include_str!("../../sql/query/unique_keys.sql"), &[real_table.into()]);
    let names = privilege::as_bootstrap_superuser(read);
    names.map(|names| serde_json::from_str(&names).expect("the query returns a JSON object")).unwrap_or_default()
}

fn prepare(s: &mut Session, plan: Option<&Plan>) -> Result<Committed> {
    if plan.is_none() {
        let tables: Vec<TableRef> = s.txn.dirty().iter().map(|dirty| dirty.table.clone()).collect();
        s.send_latest_context(&tables)?;
    }
    let outcome = s.connection()?.call(Kind::Commit, Kind::Done, &plan, Interrupts::Hold);
    // After a failure the engine has rolled back or is gone.
    let response = outcome.inspect_err(|_| s.txn.doom())?;
    s.txn.mark_prepared();
    decode(&response)
}

fn record(table: &TableRef, state: State) -> Result<()> {
    let rows_changed_by = match session::with(|s| s.txn.write_to(table)) {
        Write::Unseen => lake_state::newest(table)?.unwrap_or_default().rows_changed_by,
        Write::Rows | Write::Drained => xact::current_id(),
    };
    lake_state::write(table, Some(lake_state::Row { rows_changed_by, committed_at: xact::now(), state }))
}

/// Publishes a transaction that changed nothing else, which decides its outcome.
fn publish_lone(names: &str) -> Result<()> {
    // PostgreSQL would check only after this callback.
    xact::check_for_serialization_failure();
    // The stamp's transaction ID must never be reused, and rows that leave the lake may have been copied by
    // asynchronous commits.
    xact::flush_wal();
    session::with(publish).map_err(|error| match error {
        Error::EngineLost { cause } => Error::Refused {
            sqlstate: sqlstate::RESOLUTION_UNKNOWN,
            message: format!("coldfront: the engine was lost in the COMMIT of changes to {names}"),
            detail: Some(cause),
            hint: Some("The lake may have the changes. Check for them before you retry the transaction.".to_owned()),
        },
        other => name_tables(other, names),
    })?;
    interrupts::hold_until_commit();
    Ok(())
}

fn publish(s: &mut Session) -> Result<()> {
    s.connection()?.call(Kind::Protocol, Kind::Done, &Protocol::Publish, Interrupts::Hold).map(drop)
}

/// Publishes a joint commit after PostgreSQL's commit record and before its locks are released. Cannot fail. Returns
/// why the publication was postponed, if it was.
pub fn finish(committed: bool) -> Option<String> {
    let names = RECORDED.take().filter(|_| committed)?;
    // The wait for the standbys can be canceled, and a failover must not find the lake ahead of them.
    let is_safe = !replication::is_synchronous() || replication::is_confirmed(replication::commit_position());
    let cause = match is_safe.then(|| session::try_with(publish)) {
        Some(Some(Ok(()))) => {
            NEEDS_RECOVERY.set(false);
            return None;
        }
        Some(Some(Err(error))) => error.to_string().trim_start_matches("coldfront: ").to_owned(),
        _ => "the synchronous standbys have not confirmed the transaction".to_owned(),
    };
    pgrx::ereport!(
        WARNING,
        pgrx::PgSqlErrorCode::ERRCODE_WARNING,
        format!("coldfront: the changes to {names} will be published in the Iceberg catalog later: {cause}"),
        "The transaction has committed. Other programs do not see its cold rows yet."
    );
    Some(cause)
}

/// Whether the transaction that has just ended left work for [`publication::recover`].
pub fn take_needs_recovery() -> bool {
    NEEDS_RECOVERY.take()
}

/// Adds the table names to the error of a commit, and a hint for a conflict.
fn name_tables(error: Error, names: &str) -> Error {
    match error.on_relation(names) {
        Error::Engine(mut failure) if failure.sqlstate == sqlstate::SERIALIZATION_FAILURE => {
            failure.hint.get_or_insert_with(|| "Retry the transaction.".to_owned());
            Error::Engine(failure)
        }
        other if other.sqlstate() == sqlstate::QUERY_CANCELED && timeout::has_elapsed() => {
            Error::value(sqlstate::QUERY_CANCELED, "canceling statement due to statement timeout")
        }
        other => other,
    }
}

pub fn pre_prepare() -> Result<()> {
    if mesh::has_claims() || drops::is_pending()? || session::with(|s| s.txn.write_count() > 0 || s.txn.owes_drain()) {
        return Err(Error::refused(
            sqlstate::FEATURE_NOT_SUPPORTED,
            "coldfront: a transaction that wrote to an Iceberg table cannot be prepared",
            "Use COMMIT instead of PREPARE TRANSACTION.",
        ));
    }
    Ok(())
}

/// Records the UUID of each written table for which the registry has none.
fn record_uuids() -> Result<()> {
    let written: Vec<TableRef> = session::with(|s| s.txn.dirty().iter().map(|dirty| dirty.table.clone()).collect());
    for table in written {
        if table_uuid::is_missing(&table) {
            xact::with_snapshot(|| record_uuid(&table))?;
        }
    }
    Ok(())
}

/// Reads the UUID in the write scope, because the table may not be committed yet.
fn record_uuid(table: &TableRef) -> Result<()> {
    let changed: spi::Result<()> = privilege::as_bootstrap_superuser(|| {
        Spi::connect_mut(|client| {
            client.update(include_str!("../../sql/query/bind_table.sql"), None, &[table.to_string().into()]).map(drop)
        })
    });
    let unchanged = |error| format!("coldfront: could not update the registry of cold tables: {error}");
    changed.map_err(|error| Error::value(sqlstate::INTERNAL, unchanged(error)))
}
