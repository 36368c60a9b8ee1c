//! The `ExecutorRun` and `ExecutorFinish` hooks, which make the errors of a base table name its view, and notice
//! writes to the registry.

use pgrx::pg_sys;

use crate::{catalog::registry, ddl::base_names, pg::compat, table::access::statement};

static mut PREVIOUS_RUN: pg_sys::ExecutorRun_hook_type = None;
static mut PREVIOUS_FINISH: pg_sys::ExecutorFinish_hook_type = None;

unsafe extern "C-unwind" {
    /// Declared without pgrx's guard, so that errors pass through unchanged.
    fn standard_ExecutorFinish(description: *mut pg_sys::QueryDesc);
}

fn execute(step: impl FnOnce() + Copy) {
    if statement::is_running() { base_names::reporting_views(step) } else { step() }
}

struct Run;

impl compat::ExecutorRunHook for Run {
    unsafe fn run(proceed: impl Fn(pg_sys::ExecutorRun_hook_type) + Copy) {
        // SAFETY: the variable does not change after the preload.
        execute(|| proceed(unsafe { PREVIOUS_RUN }));
    }
}

/// The executor runs the data-modifying WITH queries that nothing reads in this step.
unsafe extern "C-unwind" fn finish(description: *mut pg_sys::QueryDesc) {
    // SAFETY: the argument is passed on unchanged.
    execute(|| unsafe { PREVIOUS_FINISH.unwrap_or(standard_ExecutorFinish)(description) });
    // SAFETY: the executor has not ended yet.
    unsafe {
        if !(*(*description).estate).es_opened_result_relations.is_null() {
            registry::note_targets((*description).estate);
        }
    }
}

/// # Safety
/// As for [`super::install`].
pub unsafe fn install() {
    // SAFETY: libraries are being preloaded, so no hook is running.
    unsafe {
        PREVIOUS_RUN = pg_sys::ExecutorRun_hook;
        pg_sys::ExecutorRun_hook = Some(compat::executor_run_hook::<Run>);
        PREVIOUS_FINISH = pg_sys::ExecutorFinish_hook;
        pg_sys::ExecutorFinish_hook = Some(finish);
    }
}
