//! Commits the engine's transaction during PostgreSQL's PRE_COMMIT.

use coldfront_core::{
    frame::{Committed, Kind},
    ident::TableRef,
    sqlstate,
};
use pgrx::{Spi, spi};

use super::{
    drops,
    joint::{self, Change},
};
use crate::{
    catalog::{embedded, table_uuid},
    engine::{
        client::{Interrupts, decode},
        session::{self, Session},
        transaction::{Dirty, Write},
    },
    error::{Error, Result},
    mesh,
    pg::{interrupts, privilege, xact},
};

/// Commits the engine's transaction. This is the last point at which the transaction can fail.
pub fn pre_commit() -> Result<()> {
    if session::with(|s| s.txn.needs_commit()) {
        mesh::assert_claims()?;
        record_uuids()?;
    }
    let Committed { moved, .. } = commit_engine()?;
    // A commit to the embedded lake takes effect only through this update of the catalog table.
    if moved.is_empty() { Ok(()) } else { xact::with_snapshot(|| embedded::publish(&moved)) }
}

fn commit_engine() -> Result<Committed> {
    session::with(|s| {
        if !s.txn.needs_commit() {
            return Ok(Committed::default());
        }
        s.refuse_doomed()?;
        // PostgreSQL checks only after this callback, when the lake has already committed.
        xact::check_for_serialization_failure();
        if embedded::is_used() {
            return commit_embedded(s);
        }
        note_joint_changes(s)?;
        // Rows that leave the lake may have been copied by asynchronous commits, which must be durable first.
        xact::flush_wal();
        let outcome = s.connection()?.call(Kind::Commit, Kind::Done, &(), Interrupts::Hold);
        if outcome.is_err() {
            // The engine has rolled back, or is gone; either way nothing more can be done in it.
            s.txn.doom();
        }
        outcome.map_err(|e| name_tables(e, s.txn.dirty()))?;
        // PostgreSQL must now commit as well, so cancellation is deferred and the commit is synchronous.
        interrupts::hold_until_commit();
        xact::force_sync_commit();
        s.txn.mark_committed();
        Ok(Committed::default())
    })
}

/// Makes the engine write the files of a commit to the embedded lake, which does not yet publish them.
fn commit_embedded(s: &mut Session) -> Result<Committed> {
    let tables: Vec<TableRef> = s.txn.dirty().iter().map(|dirty| dirty.table.clone()).collect();
    s.send_latest_context(&tables)?;
    let outcome = s.connection()?.call(Kind::Commit, Kind::Done, &(), Interrupts::Hold);
    if outcome.is_err() {
        s.txn.doom();
    }
    let answer = outcome.map_err(|error| match error {
        // The outcome is not in doubt, because only PostgreSQL can make the commit take effect.
        Error::EngineLost { .. } => error,
        other => name_tables(other, s.txn.dirty()),
    })?;
    s.txn.mark_prepared();
    decode(&answer)
}

/// Records the previous state of each table, for readers whose snapshots do not see this transaction.
fn note_joint_changes(s: &mut Session) -> Result<()> {
    for Dirty { table, write, .. } in s.txn.dirty().to_vec() {
        if write > Write::Unseen {
            let before = match s.table_stats(&table, true) {
                Ok(stats) => stats.snapshot,
                // This transaction creates it.
                Err(error) if error.sqlstate() == sqlstate::UNDEFINED_TABLE => None,
                Err(error) => return Err(error),
            };
            let change = match write {
                Write::Drained => Change::Drain { before, by: xact::current_id() },
                _ => Change::Rows { before },
            };
            joint::note(&table, change)?;
        }
    }
    Ok(())
}

/// Adds the table names to the error of a commit, and a hint for a conflict or an unknown outcome.
fn name_tables(error: Error, tables: &[Dirty]) -> Error {
    let names: Vec<String> =
        tables.iter().map(|Dirty { table, .. }| format!("{}.{}", table.namespace, table.name)).collect();
    match error.on_relation(&names.join(", ")) {
        Error::Engine(mut failure) => {
            if failure.sqlstate == sqlstate::SERIALIZATION_FAILURE {
                failure.hint.get_or_insert_with(|| "Retry the transaction.".to_owned());
            }
            Error::Engine(failure)
        }
        Error::EngineLost { cause } => Error::Refused {
            sqlstate: sqlstate::RESOLUTION_UNKNOWN,
            message: format!("coldfront: the engine was lost in the COMMIT of changes to {}", names.join(", ")),
            detail: Some(cause),
            hint: Some("The lake may have the changes. Check for them before you retry the transaction.".to_owned()),
        },
        other => other,
    }
}

pub fn pre_prepare() -> Result<()> {
    if mesh::has_claims() || drops::is_pending()? || session::with(|s| s.txn.write_count() > 0) {
        return Err(Error::refused(
            sqlstate::FEATURE_NOT_SUPPORTED,
            "coldfront: a transaction that wrote to a cold table cannot be prepared",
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
