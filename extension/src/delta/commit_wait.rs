//! Implements `coldfront.commit_wait = 'lake'`: on the write path `wal`, COMMIT returns only after its rows have been
//! drained. Concurrent waiters share one drain.
//!
//! As with synchronous replication, the transaction has already committed, however the wait ends. The wait starts after
//! the transaction has released its locks, because the drain needs them, and is abandoned if drains keep failing.

use std::cell::RefCell;

use coldfront_core::sqlstate;
use pgrx::pg_sys;

use super::shmem::{self, Wait};
use crate::{
    error::{Error, Result},
    gucs,
    pg::interrupts,
    watermark::Deadline,
};

/// Polling interval in milliseconds.
const POLL_MS: i64 = 5;

thread_local! {
    /// Deltas that the transaction which just committed has written to.
    static WRITTEN: RefCell<Vec<pg_sys::Oid>> = const { RefCell::new(Vec::new()) };
}

/// Records the deltas that a committed transaction wrote to.
pub fn committed(deltas: impl Iterator<Item = pg_sys::Oid>) {
    if gucs::commit_waits_for_lake() {
        WRITTEN.with_borrow_mut(|written| written.extend(deltas));
    }
}

/// Waits for the drains of the transaction that has just committed and released its locks.
pub fn after_locks_released() {
    let written = WRITTEN.take();
    if !written.is_empty() {
        wait(&written);
    }
}

fn wait(written: &[pg_sys::Oid]) {
    for delta in written {
        let Some(request) = shmem::request_drain(*delta) else {
            pgrx::warning!("coldfront: COMMIT did not wait for the lake because too many tables have pending drains");
            return;
        };
        while shmem::request_status(*delta, request) == Wait::Pending {
            if interrupts::take_cancel() {
                pgrx::ereport!(
                    WARNING,
                    pgrx::PgSqlErrorCode::ERRCODE_WARNING,
                    "coldfront: canceling the wait for the lake due to user request",
                    "The transaction has committed locally, but might not have been written to the lake."
                );
                return;
            }
            if interrupts::is_terminating() {
                return;
            }
            interrupts::wait_for_drain(POLL_MS);
        }
        if shmem::request_status(*delta, request) == Wait::Abandoned {
            let cause = shmem::failing(*delta).map_or_else(|| "a drain has failed".into(), |failing| failing.cause());
            pgrx::ereport!(
                WARNING,
                pgrx::PgSqlErrorCode::ERRCODE_WARNING,
                format!("coldfront: COMMIT did not wait for the lake any longer: {cause}"),
                "The transaction has committed, and PostgreSQL keeps its rows until a drain succeeds. \
                 See the column \"trouble\" of coldfront.stat_relations."
            );
            return;
        }
    }
}

/// Waits within a statement until the rows that are committed to a delta are in the lake. Unlike COMMIT, it can fail.
pub fn await_drain(delta: pg_sys::Oid, relation: &str) -> Result<()> {
    let (deadline, mut request) = (Deadline::start(), None);
    let hint = "See the column \"trouble\" of coldfront.stat_relations.";
    loop {
        request = request.or_else(|| shmem::request_drain(delta));
        let cause = || shmem::failing(delta).map(|failing| failing.cause());
        match request.map(|request| shmem::request_status(delta, request)) {
            Some(Wait::Fulfilled) => return Ok(()),
            Some(Wait::Abandoned) => {
                let cause = cause().unwrap_or_else(|| format!("{relation} could not be drained"));
                return Err(Error::refused(sqlstate::NOT_IN_PREREQUISITE_STATE, format!("coldfront: {cause}"), hint));
            }
            _ if deadline.has_passed() => {
                let detail = cause().unwrap_or_else(|| "Open transactions that change rows delay a drain.".into());
                return Err(deadline.error(&format!("{relation} was not drained"), detail, hint));
            }
            _ => interrupts::wait_for_drain(POLL_MS),
        }
        interrupts::serve();
    }
}
