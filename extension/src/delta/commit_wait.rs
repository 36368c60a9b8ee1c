//! `coldfront.commit_wait = 'lake'`: COMMIT of rows on the write path `wal` answers when the drain that has them is in the lake.
//! All who wait at a time share it.
//!
//! As with `synchronous_commit` and a standby, the transaction is committed by then, whatever becomes of the wait. It begins
//! when the transaction has given up its locks, which a drain needs, and ends without the lake where drains fail for good.

use std::cell::RefCell;

use pgrx::pg_sys;

use super::shmem::{self, Wait};
use crate::{gucs, pg::interrupts, watermark};

/// Milliseconds between two looks.
const PAUSE_MS: i64 = 5;

thread_local! {
    /// Deltas that the transaction which just committed has written to.
    static WRITTEN: RefCell<Vec<pg_sys::Oid>> = const { RefCell::new(Vec::new()) };
}

/// Notes what a transaction has committed.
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
        let Some(wanted) = shmem::want(*delta) else {
            pgrx::warning!("coldfront: COMMIT does not wait for the lake, as too many relations do");
            return;
        };
        while shmem::wait(*delta, wanted) == Wait::Open {
            if interrupts::take_cancel() {
                pgrx::ereport!(
                    WARNING,
                    pgrx::PgSqlErrorCode::ERRCODE_WARNING,
                    "coldfront: canceling the wait for the lake due to user request",
                    "The transaction has committed already, but might not be in the lake."
                );
                return;
            }
            if interrupts::is_dying() {
                return;
            }
            interrupts::wait_for_drain(PAUSE_MS);
        }
        if shmem::wait(*delta, wanted) == Wait::GivenUp {
            let cause = shmem::failing(*delta).map_or_else(|| "a drain has failed".into(), |failing| failing.cause());
            pgrx::ereport!(
                WARNING,
                pgrx::PgSqlErrorCode::ERRCODE_WARNING,
                format!("coldfront: COMMIT did not wait for the lake any longer: {cause}"),
                "The transaction has committed, and PostgreSQL keeps its rows until a drain brings them to the lake. \
                 See trouble in coldfront.stat_relations."
            );
            return;
        }
    }
    watermark::reached_lake();
}
