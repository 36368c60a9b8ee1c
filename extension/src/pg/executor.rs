//! The executor: runs a planned statement that returns no rows, and lets one that has started begin anew.

use pgrx::pg_sys;

use super::xact;

/// Runs a statement under a new snapshot; returns the rows it changed. `environment` may be null.
///
/// # Safety
/// `planned` changes data and has no RETURNING.
pub unsafe fn run(
    planned: *mut pg_sys::PlannedStmt,
    text: *const std::ffi::c_char,
    environment: *mut pg_sys::QueryEnvironment,
) -> u64 {
    // SAFETY: the order of calls is that of PostgreSQL's own callers.
    unsafe {
        xact::see_last_command();
        pg_sys::PushActiveSnapshot(pg_sys::GetTransactionSnapshot());
        let description = pg_sys::CreateQueryDesc(
            planned,
            text,
            pg_sys::GetActiveSnapshot(),
            std::ptr::null_mut(),
            pg_sys::None_Receiver,
            std::ptr::null_mut(),
            environment,
            0,
        );
        pg_sys::ExecutorStart(description, 0);
        crate::pg::compat::executor_run(description);
        let rows = (*(*description).estate).es_processed;
        pg_sys::ExecutorFinish(description);
        pg_sys::ExecutorEnd(description);
        pg_sys::FreeQueryDesc(description);
        pg_sys::PopActiveSnapshot();
        xact::see_last_command();
        rows
    }
}

/// Undoes the start of a statement that has not run, and gives it the snapshot of this moment, as if it came now. That has to
/// be the active one too, with which its functions read.
///
/// # Safety
/// The executor was started, and nothing has run. As PostgreSQL demands, the statement's snapshot is the active one.
pub unsafe fn undo_start(description: *mut pg_sys::QueryDesc) {
    // SAFETY: the caller's promise.
    unsafe {
        end_unrun(description);
        renew_snapshot(description);
    }
}

unsafe fn end_unrun(description: *mut pg_sys::QueryDesc) {
    // SAFETY: as PostgreSQL's own end of an executor, without the run.
    unsafe {
        let estate = (*description).estate;
        if (*estate).es_top_eflags & pg_sys::EXEC_FLAG_SKIP_TRIGGERS as i32 == 0 {
            pg_sys::AfterTriggerEndQuery(estate);
        }
        (*estate).es_finished = true;
        pg_sys::standard_ExecutorEnd(description);
    }
}

/// Gives a statement the snapshot of this moment.
///
/// # Safety
/// The executor has not started; the statement's snapshot is the active one.
pub unsafe fn renew_snapshot(description: *mut pg_sys::QueryDesc) {
    // SAFETY: the caller takes the active snapshot off the stack, whichever it is.
    unsafe {
        let old = (*description).snapshot;
        pg_sys::PopActiveSnapshot();
        pg_sys::PushCopiedSnapshot(pg_sys::GetLatestSnapshot());
        (*description).snapshot = pg_sys::RegisterSnapshot(pg_sys::GetActiveSnapshot());
        pg_sys::UnregisterSnapshot(old);
    }
}
