//! Runs a statement without any triggers. `session_replication_role` alone does not do that: it still fires those that are
//! enabled as ALWAYS or REPLICA, and the executor still fetches each row for those that it skips.

use std::cell::Cell;

use pgrx::pg_sys;

use super::{config::with_value, node};

thread_local! {
    static ARE_SUPPRESSED: Cell<bool> = const { Cell::new(false) };
}

/// Runs `f`, whose writes to real tables and their ancestors fire no triggers. That includes the triggers of foreign keys,
/// so it takes effect only with `session_replication_role = replica`, which needs the same privilege.
pub fn suppressed<T>(f: impl FnOnce() -> T) -> T {
    // SAFETY: both variables live as long as the process, which has a single thread.
    unsafe {
        let is_replica = pg_sys::SessionReplicationRole == pg_sys::SESSION_REPLICATION_ROLE_REPLICA as i32;
        with_value(ARE_SUPPRESSED.with(Cell::as_ptr), is_replica, f)
    }
}

/// Runs `f`, which is a user's code, so that its statements fire triggers and check foreign keys as usual.
pub fn enforced<T>(f: impl FnOnce() -> T) -> T {
    // SAFETY: both variables live as long as the process, which has a single thread.
    unsafe {
        let is_replica = pg_sys::SessionReplicationRole == pg_sys::SESSION_REPLICATION_ROLE_REPLICA as i32;
        let origin = is_replica.then_some((c"session_replication_role", c"origin"));
        super::config::with_settings(origin, || with_value(ARE_SUPPRESSED.with(Cell::as_ptr), false, f))
    }
}

/// Returns the triggers of a table that the running statement may fire.
///
/// # Safety
/// The table stays open while the result is used.
pub unsafe fn of<'a>(table: pg_sys::Relation) -> Option<&'a pg_sys::TriggerDesc> {
    // SAFETY: the descriptor is null or belongs to the open table.
    unsafe { (*table).trigdesc.as_ref() }.filter(|_| !ARE_SUPPRESSED.get())
}

/// Removes the triggers from an executor if they are suppressed.
///
/// # Safety
/// The executor has started but not run, and `writers` are its ModifyTable nodes.
pub unsafe fn remove_suppressed(estate: &pg_sys::EState, writers: &[*mut pg_sys::ModifyTableState]) {
    if !ARE_SUPPRESSED.get() {
        return;
    }
    // SAFETY: both fields are null for a table without triggers, and their values belong to the executor's memory.
    unsafe {
        for target in node::members::<pg_sys::ResultRelInfo>(estate.es_opened_result_relations) {
            (*target).ri_TrigDesc = std::ptr::null_mut();
        }
        for writer in writers {
            (**writer).mt_transition_capture = std::ptr::null_mut();
        }
    }
}
