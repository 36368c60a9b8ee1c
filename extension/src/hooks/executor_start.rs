//! A statement that waited for a write lock as it started begins again, with a snapshot from after the wait.
//!
//! It is going to change the rows of now, and must not compare them with other relations, or with other rows, as they were.

use pgrx::{pg_guard, pg_sys};

use crate::{
    engine::{session, version::Version},
    error::OrRaise,
    pg::{executor, xact},
    txn::joint,
    watermark,
};

type Locked = (usize, usize);

static mut PREVIOUS: pg_sys::ExecutorStart_hook_type = None;

unsafe extern "C-unwind" {
    /// `executor/executor.h`, without the guard of the generated binding: errors only pass through here.
    fn standard_ExecutorStart(description: *mut pg_sys::QueryDesc, flags: i32);
}

/// Called for every statement, so it decides before it does anything. No Rust value lives across the call of the executor,
/// which may leave by a long jump.
unsafe extern "C-unwind" fn start(description: *mut pg_sys::QueryDesc, flags: i32) {
    // SAFETY: the arguments are those of this call.
    unsafe {
        if watermark::is_wanted() {
            reach_watermark(description);
        }
        loop {
            let before = locked();
            PREVIOUS.unwrap_or(standard_ExecutorStart)(description, flags);
            // Each round takes a lock more, of the tables that the statement names.
            if locked() == before || !begins_again(description, &raw const before) {
                break;
            }
        }
    }
}

/// Waits until the server has what the session wants to see at least, and lets the statement see it.
#[pg_guard]
unsafe extern "C-unwind" fn reach_watermark(description: *mut pg_sys::QueryDesc) {
    if watermark::reach_wanted().or_raise() {
        // SAFETY: the executor has not started.
        unsafe { executor::renew_snapshot(description) };
    }
}

/// Locks that the transaction holds: of tables for writing, and of rows.
fn locked() -> Locked {
    session::try_with(|s| (s.txn.write_locks().len(), s.txn.row_locks().len())).unwrap_or_default()
}

/// Whether others changed a table, whose lock the statement took, after its snapshot; then its start is undone.
#[pg_guard]
unsafe extern "C-unwind" fn begins_again(description: *mut pg_sys::QueryDesc, before: *const Locked) -> bool {
    if xact::uses_transaction_snapshot() {
        return false;
    }
    // SAFETY: the caller's variable.
    let before = unsafe { *before };
    let taken = session::with(|s| [&s.txn.write_locks()[before.0..], &s.txn.row_locks()[before.1..]].concat());
    // SAFETY: the statement's snapshot is registered; the executor has just started.
    unsafe {
        let snapshot = (*description).snapshot;
        let is_late = taken.iter().any(|table| !matches!(joint::version(table, snapshot), Ok(Version::Head)));
        if is_late {
            executor::undo_start(description);
        }
        is_late
    }
}

pub fn install() {
    // SAFETY: runs once, while libraries are preloaded, before any statement.
    unsafe {
        PREVIOUS = pg_sys::ExecutorStart_hook;
        pg_sys::ExecutorStart_hook = Some(start);
    }
}
