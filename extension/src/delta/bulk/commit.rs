//! Adds bulk writes to their Iceberg tables at COMMIT or in a drain, and materializes them if that is not possible.
//!
//! COMMIT waits for its locks only briefly each time, and gives up after a while, so it cannot cause a deadlock. Only a
//! write that cannot be materialized has to wait.

use std::{
    collections::BTreeMap,
    rc::Rc,
    time::{Duration, Instant},
};

use pgrx::pg_sys;

use super::{
    write::{self, BulkWrite, log_fallback},
    write_list::{self, pending, select},
};
use crate::{
    delta::{drain, search},
    engine::session,
    error::{OrRaise, Result},
    gucs,
    pg::{config, interrupts, locks, subxact, xact},
    txn::{self, row_sender::ModifyKind},
};

/// COMMIT waits for locks for this long, plus a fraction of the time that writing the rows to the delta would take.
const WAIT_MIN: Duration = Duration::from_millis(500);
const WAIT_MICROS_PER_ROW: u64 = 1;
/// The limit for the locks that cannot be polled, such as the write lock of a mesh.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_MS: i64 = 2;

/// Writes all pending rows to their deltas.
pub fn materialize_all() -> Result<()> {
    select(BulkWrite::is_pending).iter().try_for_each(|write| xact::with_snapshot(|| write.materialize()))
}

/// Settles the pending writes of a delta that is about to be drained. Returns the number of rows that bypassed it.
pub fn before_drain(delta: pg_sys::Oid) -> Result<u64> {
    let mut rows = 0;
    // The actions of one statement make one snapshot.
    for writes in pending(delta).chunk_by(|one, next| one.command == next.command) {
        let first = &writes[0];
        locks::rows_xact(&first.table.to_string(), true);
        txn::lock_table(&first.table);
        let is_staged = writes.iter().try_fold(true, |all, write| write.seal().map(|one| all && one))?;
        let is_applied = is_staged
            && match first.is_on_path_lake {
                true => write::apply(writes).map(|()| true),
                false => attempt(writes, || write::apply(writes)),
            }?;
        match is_applied {
            true => rows += writes.iter().map(|write| write.rows.get()).sum::<u64>(),
            false => writes.iter().try_for_each(|write| write.materialize())?,
        }
        xact::see_last_command();
    }
    Ok(rows)
}

/// Settles the pending writes of a real table whose definition is about to change, which the caller has locked.
pub fn settle(delta: pg_sys::Oid) -> Result<()> {
    match xact::uses_transaction_snapshot() {
        true => pending(delta).iter().try_for_each(|write| write.materialize()),
        false => before_drain(delta).map(drop),
    }
}

/// Settles all pending writes and runs `commit_lake`.
pub fn commit(commit_lake: fn() -> Result<()>) -> Result<()> {
    let writes = select(BulkWrite::is_pending);
    if writes.is_empty() {
        return commit_lake();
    }
    // No user code runs any more. Like a drain, the commit builds on the latest state of each table.
    xact::as_read_committed(|| {
        xact::see_last_command();
        let tables: BTreeMap<_, _> = writes.iter().map(|write| (write.table.to_string(), write)).collect();
        let mut drained = Vec::new();
        for (name, write) in tables {
            if xact::with_snapshot(|| lock(&name, write.delta))? {
                drained.push(write);
            }
        }
        let staged = select(BulkWrite::is_pending);
        if staged.is_empty() {
            return commit_lake();
        }
        // Unless the transaction has other lake writes, it can also survive a failure of the lake's commit.
        let is_optional = session::with(|s| s.txn.write_count() == 0 && s.txn.shared_tables().is_empty());
        let is_applied = attempt(&staged, || {
            xact::with_snapshot(|| apply(&staged, &drained))?;
            if is_optional { commit_lake() } else { Ok(()) }
        })?;
        if !is_applied {
            if is_optional {
                roll_back_engine();
            }
            materialize_all()?;
        }
        if is_applied && is_optional { Ok(()) } else { commit_lake() }
    })
}

/// Runs `action`, and returns false if it has failed and the writes can be materialized instead.
fn attempt(writes: &[Rc<BulkWrite>], action: impl FnOnce() -> Result<()>) -> Result<bool> {
    if writes.iter().any(|write| write.is_referenced.get()) {
        return action().map(|()| true);
    }
    let outcome = subxact::attempt_write(|| config::with_lock_timeout(LOCK_TIMEOUT, action).or_raise());
    Ok(outcome.inspect_err(|reason| log_fallback(&writes[0].table, reason)).is_ok())
}

/// Takes the local locks for a table's pending writes, and materializes those that lack them. Returns whether the delta
/// is to be drained in the same commit.
fn lock(table: &str, delta: pg_sys::Oid) -> Result<bool> {
    pending(delta).iter().try_for_each(|write| if write.seal()? { Ok(()) } else { write.materialize() })?;
    let writes = pending(delta);
    let Some(first) = writes.first() else { return Ok(false) };
    let deadline = Instant::now() + WAIT_MIN + Duration::from_micros(write_list::rows(delta) * WAIT_MICROS_PER_ROW);
    // Other engines must not see only a part of the transaction, so its rows in the delta are drained too.
    let must_drain =
        write_list::has_changes(delta) || session::with(|s| s.txn.delta_writes().iter().any(|(own, _)| *own == delta));
    let drains = match must_drain {
        true => poll(deadline, || locks::try_rows_xact_in_turn(table, gucs::maintenance::lock_queue_time())),
        false => search::has_stored_rows(delta) && locks::try_rows_xact(table),
    };
    if (drains || !must_drain) && poll(deadline, || locks::try_advisory_xact(locks::key_of(table))) {
        return Ok(drains);
    }
    log_fallback(&first.table, "other transactions are changing the table");
    let keeps_inserts = writes.iter().any(|write| write.is_referenced.get());
    let is_kept = |write: &BulkWrite| keeps_inserts && write.kind == ModifyKind::Insert;
    writes.iter().filter(|write| !is_kept(write)).try_for_each(|write| write.materialize())?;
    Ok(false)
}

fn poll(deadline: Instant, try_lock: impl Fn() -> bool) -> bool {
    while !try_lock() {
        if Instant::now() >= deadline {
            return false;
        }
        interrupts::wait_latch(POLL_MS);
        interrupts::serve();
    }
    true
}

fn apply(writes: &[Rc<BulkWrite>], drained: &[&Rc<BulkWrite>]) -> Result<()> {
    let tables: BTreeMap<_, _> = writes.iter().map(|write| (write.table.to_string(), &write.table)).collect();
    tables.into_values().for_each(txn::lock_table);
    writes.chunks(1).try_for_each(write::apply)?;
    drained.iter().try_for_each(|write| drain::run(write.foreign_table, write.delta).map(drop))
}

/// Ends the engine's transaction after a failed commit, while PostgreSQL's continues.
fn roll_back_engine() {
    session::with(|s| {
        let written = s.txn.delta_writes().to_vec();
        s.end_transaction(false);
        written.into_iter().for_each(|(delta, amount)| s.txn.add_delta_write(delta, amount));
    });
}
