//! Ties the engine's transaction to PostgreSQL's.
//!
//! What can fail happens at PRE_COMMIT; the COMMIT and ABORT arms cannot fail, because an error there would take
//! the backend down. PREPARE TRANSACTION is refused.

pub mod drops;
pub mod joint;
mod restart;
pub mod subxact;
pub mod undo;

use coldfront_core::{
    frame::{Committed, Kind},
    sqlstate,
};
use pgrx::{pg_guard, pg_sys};

use crate::{
    bound,
    client::{Interrupts, decode},
    delta, embedded,
    error::{Error, OrRaise, Result},
    fdw::{self, rowid},
    mesh,
    pg::{interrupts, locks, xact},
    session::{self, Dirty, Doom, Session, Transaction, Write},
    watermark,
};
use coldfront_core::ident::TableRef;
use joint::Change;

/// Takes the table's write lock for this transaction, before anything of the table is read or written. Where a statement does
/// so as it starts, [`restart`] sees to its snapshot.
pub fn lock_table(table: &TableRef) {
    if session::with(|s| s.txn.holds_lock(table)) {
        return;
    }
    locks::advisory_xact(locks::key_of(&table.to_string()));
    mesh::claim(table).or_raise();
    // The holder of the lock must read what the previous holder committed, which may be another server or program.
    watermark::refresh_heads();
    if xact::uses_one_snapshot() {
        session::with(|s| s.check_head(table)).or_raise();
    }
    session::with(|s| s.txn.locked.push(table.clone()));
}

/// As [`lock_table`], for statements that change rows or columns of the relation: they need it as all servers know it.
pub fn lock_to_change(table: &TableRef, relation: &str) -> Result<()> {
    lock_table(table);
    mesh::assert_news_followed(table, relation)
}

/// Keeps the rows of a relation on the write path `wal` where they are for the rest of the transaction, before the statement
/// looks for those that it will change or lock. Others may do the same; who moves rows waits. Where other servers may change
/// rows too, the transaction has its turn at all of them, and its changes go to the lake with its COMMIT.
pub fn lock_rows(table: &TableRef, relation: &str) -> Result<()> {
    if session::with(|s| s.txn.rows_locked.contains(table)) {
        return Ok(());
    }
    let is_shared = mesh::is_armed()?;
    if is_shared && xact::uses_one_snapshot() {
        return Err(Error::refused(
            sqlstate::ACTIVE_SQL_TRANSACTION,
            format!(
                "coldfront: rows of {relation} cannot be changed in a transaction with one snapshot, as other servers change them too"
            ),
            "Use READ COMMITTED, or the write path lake.",
        ));
    }
    // In the order of a drain.
    locks::rows_xact(&table.to_string(), is_shared);
    // The delta names rows by file and position, and the compactor may have replaced the files of a cached state.
    watermark::refresh_heads();
    if is_shared {
        lock_to_change(table, relation)?;
        session::ensure_connected()?;
        session::with(|s| {
            s.txn.shared_rows.push(table.clone());
            // Its rows are those that the last writer left, however old a state other reads may see.
            s.table_stats(table, true).map(drop)
        })?;
    }
    if !joint::open_drains(table)?.is_empty() {
        return Err(Error::refused(
            sqlstate::NOT_IN_PREREQUISITE_STATE,
            format!(
                "coldfront: PostgreSQL or the engine was killed while rows of {relation} went to the lake, which may have them"
            ),
            format!(
                "SELECT coldfront.drain('{relation}') finds out and finishes it. INSERT and SELECT work meanwhile."
            ),
        ));
    }
    if xact::uses_one_snapshot() {
        session::with(|s| s.check_head(table))?;
    }
    session::with(|s| s.txn.rows_locked.push(table.clone()));
    Ok(())
}

/// A standby and a read-only transaction may not write to the lake, which PostgreSQL does not check for foreign tables.
#[allow(unsafe_code)]
pub fn refuse_read_only(relation: &str) {
    // SAFETY: plain reads of the process's transaction state.
    let (read_only, standby) = unsafe { (pg_sys::XactReadOnly, pg_sys::RecoveryInProgress()) };
    if standby {
        Error::refused("25006", format!("coldfront: cannot write to {relation} on a standby"), "Write on the primary.")
            .raise();
    }
    if read_only {
        Error::value("25006", format!("cannot write to {relation} in a read-only transaction")).raise();
    }
}

/// Commits the engine's transaction. The last point where the transaction can still fail.
fn pre_commit() -> Result<()> {
    delta::drain_shared()?;
    if session::with(|s| s.txn.used && s.txn.writes > 0) {
        mesh::assert_turns()?;
        bound::learn()?;
    }
    let Committed { moved, .. } = commit_engine()?;
    // What the engine wrote to the embedded lake counts only by what is written here.
    if moved.is_empty() { Ok(()) } else { xact::with_snapshot(|| embedded::publish(&moved)) }
}

fn commit_engine() -> Result<Committed> {
    session::with(|s| {
        if !s.txn.used {
            return Ok(Committed::default());
        }
        if s.txn.writes == 0 {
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
            s.txn.doomed.get_or_insert(Doom::Lost);
        }
        outcome.map_err(|e| name_tables(e, &s.txn.dirty))?;
        // From here on PostgreSQL has to commit too, so a cancel waits until it has, and what is told to be committed is.
        interrupts::hold_until_commit();
        xact::force_sync_commit();
        s.txn.writes = 0;
        s.txn.used = false;
        Ok(Committed::default())
    })
}

/// Lets the engine write a commit to the embedded lake. Nothing is decided by that.
fn commit_embedded(s: &mut Session) -> Result<Committed> {
    let tables: Vec<TableRef> = s.txn.dirty.iter().map(|dirty| dirty.table.clone()).collect();
    s.tell_newest(&tables)?;
    let outcome = s.connection()?.call(Kind::Commit, Kind::Done, &(), Interrupts::Hold);
    if outcome.is_err() {
        s.txn.doomed.get_or_insert(Doom::Lost);
    }
    let answer = outcome.map_err(|error| match error {
        // What an engine leaves half done does not count.
        Error::EngineLost { .. } => error,
        other => name_tables(other, &s.txn.dirty),
    })?;
    s.txn.writes = 0;
    s.txn.used = false;
    s.txn.prepared = true;
    decode(&answer)
}

/// Readers whose snapshots miss this transaction have to know which state of the lake is theirs.
fn note_joint_changes(s: &mut Session) -> Result<()> {
    for Dirty { table, write, .. } in s.txn.dirty.clone() {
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

/// Forgets the transaction; tells the engine when it still holds a part of it. Cannot fail.
fn end(committed: bool) {
    drops::finish(committed);
    mesh::release();
    let touched = session::try_with(|s| {
        let touched = s.txn.is_touched();
        if touched {
            if committed {
                delta::committed(&s.txn);
            }
            if s.txn.used {
                s.end_engine_transaction();
            }
            if !s.txn.dirty.is_empty() {
                fdw::forget_plans();
            }
            if s.txn.prepared {
                s.settle(committed);
            }
            s.txn = Transaction::default();
        }
        touched
    });
    subxact::reset();
    if touched == Some(true) {
        rowid::reset();
    }
}

fn pre_prepare() -> Result<()> {
    if mesh::has_claims() || drops::is_pending()? || session::with(|s| s.txn.writes > 0) {
        return Err(Error::refused(
            sqlstate::FEATURE_NOT_SUPPORTED,
            "coldfront: a transaction that wrote to a cold table cannot be prepared",
            "Use COMMIT instead of PREPARE TRANSACTION.",
        ));
    }
    Ok(())
}

#[pg_guard]
unsafe extern "C-unwind" fn on_xact_event(event: pg_sys::XactEvent::Type, _arg: *mut std::ffi::c_void) {
    match event {
        pg_sys::XactEvent::XACT_EVENT_PRE_COMMIT => drops::prepare_with(pre_commit).or_raise(),
        pg_sys::XactEvent::XACT_EVENT_PRE_PREPARE => pre_prepare().or_raise(),
        pg_sys::XactEvent::XACT_EVENT_COMMIT
        | pg_sys::XactEvent::XACT_EVENT_ABORT
        | pg_sys::XactEvent::XACT_EVENT_PREPARE => {
            let committed = event == pg_sys::XactEvent::XACT_EVENT_COMMIT;
            interrupts::end_of_transaction(committed);
            end(committed);
        }
        _ => {}
    }
}

/// Registers the callbacks. Runs once, at load.
#[allow(unsafe_code)]
pub fn init() {
    // SAFETY: both callbacks are static functions and live as long as the process.
    unsafe {
        pg_sys::RegisterXactCallback(Some(on_xact_event), std::ptr::null_mut());
        pg_sys::RegisterSubXactCallback(Some(subxact::on_event), std::ptr::null_mut());
    }
    restart::init();
}
