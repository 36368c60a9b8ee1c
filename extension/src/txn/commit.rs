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
        transaction::{Dirty, Doom, Write},
    },
    error::{Error, Result},
    mesh,
    pg::{interrupts, privilege, xact},
};

/// Commits the engine's transaction. The last point where the transaction can still fail.
pub fn pre_commit() -> Result<()> {
    if session::with(|s| s.txn.needs_commit()) {
        mesh::assert_claims()?;
        record_uuids()?;
    }
    let Committed { moved, .. } = commit_engine()?;
    // What the engine wrote to the embedded lake counts only by what is written here.
    if moved.is_empty() { Ok(()) } else { xact::with_snapshot(|| embedded::publish(&moved)) }
}

fn commit_engine() -> Result<Committed> {
    session::with(|s| {
        if !s.txn.needs_commit() {
            return Ok(Committed::default());
        }
        s.refuse_doomed()?;
        s.catch_up()?;
        check_serializable();
        if embedded::is_used() {
            return commit_embedded(s);
        }
        note_joint_changes(s)?;
        // What the lake loses may be in transactions of PostgreSQL that were told to be committed before they were on disk.
        xact::flush_wal();
        let outcome = s.connection()?.call(Kind::Commit, Kind::Done, &(), Interrupts::Hold);
        if outcome.is_err() {
            // The engine has rolled back, or is gone; either way nothing more can be done in it.
            s.txn.doom(Doom::Lost);
        }
        outcome.map_err(|e| name_tables(e, s.txn.dirty()))?;
        // From here on PostgreSQL has to commit too, so a cancel waits until it has, and what is told to be committed is.
        interrupts::hold_until_commit();
        xact::force_sync_commit();
        s.txn.mark_committed();
        Ok(Committed::default())
    })
}

/// Lets the engine write a commit to the embedded lake. Nothing is decided by that.
fn commit_embedded(s: &mut Session) -> Result<Committed> {
    let tables: Vec<TableRef> = s.txn.dirty().iter().map(|dirty| dirty.table.clone()).collect();
    s.send_latest_context(&tables)?;
    let outcome = s.connection()?.call(Kind::Commit, Kind::Done, &(), Interrupts::Hold);
    if outcome.is_err() {
        s.txn.doom(Doom::Lost);
    }
    let answer = outcome.map_err(|error| match error {
        // What an engine leaves half done does not count.
        Error::EngineLost { .. } => error,
        other => name_tables(other, s.txn.dirty()),
    })?;
    s.txn.mark_prepared();
    decode(&answer)
}

/// Readers whose snapshots miss this transaction have to know which state of the lake is theirs.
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

/// A serialization failure that PostgreSQL would only find after this callback has to be found before the engine commits.
fn check_serializable() {
    xact::check_for_serialization_failure();
}

/// Says which tables a failed commit was for, and what to do about a conflict, or about one that may have been applied before
/// the engine was lost.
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
            hint: Some("The lake may have them. Look for them there before you retry the transaction.".to_owned()),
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

/// Before a commit: remembers the tables that the transaction has written to, where none is known yet.
fn record_uuids() -> Result<()> {
    let written: Vec<TableRef> = session::with(|s| s.txn.dirty().iter().map(|dirty| dirty.table.clone()).collect());
    for table in written {
        if table_uuid::is_missing(&table) {
            xact::with_snapshot(|| record_uuid(&table))?;
        }
    }
    Ok(())
}

/// Asks the engine, in the transaction that writes.
fn record_uuid(table: &TableRef) -> Result<()> {
    let changed: spi::Result<()> = privilege::as_bootstrap_superuser(|| {
        Spi::connect_mut(|client| {
            client.update(include_str!("../../sql/query/bind_table.sql"), None, &[table.to_string().into()]).map(drop)
        })
    });
    let unchanged = |error| format!("coldfront: the registry of cold tables could not be changed: {error}");
    changed.map_err(|error| Error::value(sqlstate::INTERNAL, unchanged(error)))
}
