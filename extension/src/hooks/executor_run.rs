//! The `ExecutorRun` and `ExecutorFinish` hooks, which prepare writes to tiered tables and reword their errors.

use pgrx::pg_sys;

use crate::{
    pg::compat,
    tier::{errors, interleave, merge_conflict, row_movement},
};

static mut PREVIOUS_RUN: pg_sys::ExecutorRun_hook_type = None;
static mut PREVIOUS_FINISH: pg_sys::ExecutorFinish_hook_type = None;

unsafe extern "C-unwind" {
    /// Declared without pgrx's guard, so that errors pass through unchanged.
    fn standard_ExecutorFinish(description: *mut pg_sys::QueryDesc);
}

struct Run;

impl compat::ExecutorRunHook for Run {
    unsafe fn run(description: *mut pg_sys::QueryDesc, proceed: impl Fn(pg_sys::ExecutorRun_hook_type) + Copy) {
        // SAFETY: the executor has started. The callback is popped before it goes out of scope, and whoever catches an
        // error restores the stack of error contexts.
        unsafe {
            let before = pg_sys::error_context_stack;
            let mut callback = errors::reword_errors_of(description);
            if errors::writes_tiered_table(description) {
                interleave::connect((*description).estate);
                row_movement::arm((*description).estate);
                merge_conflict::arm_guards((*description).estate);
                pg_sys::error_context_stack = &raw mut callback;
            }
            proceed(PREVIOUS_RUN);
            pg_sys::error_context_stack = before;
        }
    }
}

/// Rewords the errors of data-modifying CTEs that nothing reads, which the executor runs last.
unsafe extern "C-unwind" fn finish(description: *mut pg_sys::QueryDesc) {
    // SAFETY: the callback is popped before it goes out of scope, or by whoever catches an error.
    unsafe {
        let before = pg_sys::error_context_stack;
        let mut callback = errors::reword_errors_of(description);
        if errors::writes_tiered_table(description) {
            pg_sys::error_context_stack = &raw mut callback;
        }
        PREVIOUS_FINISH.unwrap_or(standard_ExecutorFinish)(description);
        pg_sys::error_context_stack = before;
    }
}

pub fn install() {
    // SAFETY: this runs once in the single-threaded postmaster, while libraries are preloaded.
    unsafe {
        PREVIOUS_RUN = pg_sys::ExecutorRun_hook;
        pg_sys::ExecutorRun_hook = Some(compat::executor_run_hook::<Run>);
        PREVIOUS_FINISH = pg_sys::ExecutorFinish_hook;
        pg_sys::ExecutorFinish_hook = Some(finish);
    }
}
