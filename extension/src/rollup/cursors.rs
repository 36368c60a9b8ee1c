//! Makes a statement on a rollup behave like one on a plain view while it is suspended, as a cursor or a loop is.
//!
//! The query for the live buckets has an executor of its own, which starts only when its rows are needed. A plain view would
//! have opened its tables, and fixed the state of their cold rows, when the statement began.

use std::{ffi::c_void, ptr::null_mut};

use pgrx::{
    pg_guard,
    pg_sys::{self, NodeTag as Tag, PlanState},
};

use super::{parts, plan, registry};
use crate::{
    engine::session,
    pg::{catalog, executor, locks, node, xact},
};

/// Runs when an executor has started.
#[pg_guard]
pub unsafe extern "C-unwind" fn prepare(description: *mut pg_sys::QueryDesc) {
    // SAFETY: the executor has started, so its snapshot is registered and each of its subplans is null or initialized.
    unsafe {
        if (has_lake_writes() || is_in_cursor()) && xact::can_use_engine() && registry::entry(|_| true).is_some() {
            let subplans = node::members((*(*description).estate).es_subplanstates);
            for plan in subplans.into_iter().chain([(*description).planstate]) {
                xact::with_active((*description).snapshot, || visit(plan, null_mut()));
            }
        }
    }
}

fn has_lake_writes() -> bool {
    session::try_with(|s| s.txn.write_count() > 0) == Some(true)
}

fn is_in_cursor() -> bool {
    // SAFETY: the active portal is null or valid, and has a name, which is empty for a plain statement.
    unsafe { pg_sys::ActivePortal.as_ref().is_some_and(|portal| *portal.name != 0) }
}

#[pg_guard]
unsafe extern "C-unwind" fn visit(state: *mut PlanState, context: *mut c_void) -> bool {
    // SAFETY: the node is null or initialized, and the cast follows a check of its tag.
    unsafe {
        let Some(scan) = state.as_mut() else { return false };
        let view = (scan.type_ == Tag::T_FunctionScanState).then(|| plan::scanned_rollup(scan.plan.cast())).flatten();
        let Some(chain) = view.and_then(registry::chain) else {
            return pg_sys::planstate_tree_walker_impl(state, Some(visit), context);
        };
        let parts = parts::of(&chain);
        // PostgreSQL refuses to truncate or alter a table that an executor of the session has open.
        for part in parts.iter().filter(|_| is_in_cursor()) {
            locks::relation_to_read(part.relation);
            if catalog::relation_kind(part.relation) == b'r' {
                executor::keep_open(scan.state, part.relation);
            }
        }
        // The engine cannot read the state between two writes of a transaction once the second has happened.
        let is_written = |table| session::with(|s| s.txn.changes_of(table)) > 0;
        if parts.iter().filter_map(|part| part.lake.as_ref()).any(is_written) {
            compute(scan);
        }
        false
    }
}

/// Makes a function scan store its rows. Its conditions are left out, because they may need the row of an outer loop.
unsafe fn compute(scan: &mut PlanState) {
    let (conditions, projection) = (std::mem::take(&mut scan.qual), std::mem::take(&mut scan.ps_ProjInfo));
    // SAFETY: the node is initialized, and a rescan only rewinds the stored rows. After an error, the executor is not run.
    unsafe {
        let (fetch, state) = (scan.ExecProcNodeReal.expect("an initialized node has a function"), &raw mut *scan);
        pgrx::PgMemoryContexts::For((*scan.state).es_query_cxt).switch_to(|_| {
            pg_sys::ffi::pg_guard_ffi_boundary(|| fetch(state));
            pg_sys::ExecReScan(state);
        });
    }
    (scan.qual, scan.ps_ProjInfo) = (conditions, projection);
}
