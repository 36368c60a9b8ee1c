//! Runs planned statements that return no rows, and restarts statements with a new snapshot.

use pgrx::pg_sys;

use super::xact;

/// Runs a statement with a new snapshot, and returns the number of affected rows. `environment` may be null.
///
/// # Safety
/// `planned` changes data and has no RETURNING.
pub unsafe fn run(
    planned: *mut pg_sys::PlannedStmt,
    text: *const std::ffi::c_char,
    environment: *mut pg_sys::QueryEnvironment,
) -> u64 {
    // SAFETY: `planned` is valid, and the executor is started, run, finished and ended under an active snapshot.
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

/// Undoes `ExecutorStart` and gives the statement a current snapshot, as if it had just arrived. That snapshot also
/// becomes the active one, which the statement's functions use.
///
/// # Safety
/// The executor has started but not run, and the statement's snapshot is the active one.
pub unsafe fn undo_start(description: *mut pg_sys::QueryDesc) {
    // SAFETY: the executor has not run, and it is shut down before its snapshot is replaced.
    unsafe {
        end_unrun(description);
        renew_snapshot(description);
    }
}

unsafe fn end_unrun(description: *mut pg_sys::QueryDesc) {
    // SAFETY: the executor has started but not run, so closing its trigger level is all that `ExecutorEnd` requires.
    unsafe {
        let estate = (*description).estate;
        if (*estate).es_top_eflags & pg_sys::EXEC_FLAG_SKIP_TRIGGERS as i32 == 0 {
            pg_sys::AfterTriggerEndQuery(estate);
        }
        (*estate).es_finished = true;
        pg_sys::standard_ExecutorEnd(description);
    }
}

/// Replaces a statement's snapshot with the latest one.
///
/// # Safety
/// The executor has not started; the statement's snapshot is the active one.
pub unsafe fn renew_snapshot(description: *mut pg_sys::QueryDesc) {
    // SAFETY: the depth of the active snapshot stack is unchanged, so the code that pushed the old one pops the new
    // one.
    unsafe {
        let old = (*description).snapshot;
        pg_sys::PopActiveSnapshot();
        pg_sys::PushCopiedSnapshot(pg_sys::GetLatestSnapshot());
        (*description).snapshot = pg_sys::RegisterSnapshot(pg_sys::GetActiveSnapshot());
        pg_sys::UnregisterSnapshot(old);
    }
}
