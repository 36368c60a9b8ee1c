//! The `ExecutorFinish` hook, which notices writes to the registry, and prepares the counts of EXPLAIN ANALYZE.

use pgrx::pg_sys;

use crate::{catalog::registry, pg::tree::Tree, scan::explain::hidden_rows};

static mut PREVIOUS: pg_sys::ExecutorFinish_hook_type = None;

unsafe extern "C-unwind" {
    /// Declared without pgrx's guard, so that errors pass through unchanged.
    fn standard_ExecutorFinish(description: *mut pg_sys::QueryDesc);
}

/// The executor runs the data-modifying WITH queries that nothing reads in this step.
unsafe extern "C-unwind" fn finish(description: *mut pg_sys::QueryDesc) {
    // SAFETY: the argument is passed on unchanged, and the executor has not ended yet.
    unsafe {
        PREVIOUS.unwrap_or(standard_ExecutorFinish)(description);
        if !(*(*description).estate).es_opened_result_relations.is_null() {
            registry::note_targets((*description).estate);
        }
        if (*description).instrument_options != 0 {
            hidden_rows::forget_filtered(Tree::new((*description).planstate));
        }
    }
}

/// # Safety
/// As for [`super::install`].
pub unsafe fn install() {
    // SAFETY: libraries are being preloaded, so no hook is running.
    unsafe {
        PREVIOUS = pg_sys::ExecutorFinish_hook;
        pg_sys::ExecutorFinish_hook = Some(finish);
    }
}
