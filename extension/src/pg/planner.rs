//! Calls PostgreSQL's planner through any previously installed hook.

use pgrx::pg_sys;

unsafe extern "C-unwind" {
    /// Declared without pgrx's guard, so that errors pass through unchanged (`optimizer/planner.h`).
    fn standard_planner(
        query: *mut pg_sys::Query,
        text: *const std::ffi::c_char,
        options: i32,
        params: pg_sys::ParamListInfo,
    ) -> *mut pg_sys::PlannedStmt;
}

/// The planner hook that was installed before ours.
static mut NEXT: pg_sys::planner_hook_type = None;

/// Records the hook that [`call_next`] calls.
///
/// # Safety
/// Libraries are being preloaded.
pub unsafe fn set_next(hook: pg_sys::planner_hook_type) {
    // SAFETY: the postmaster has a single thread and plans nothing.
    unsafe { NEXT = hook };
}

/// Calls the previously installed planner hook, or PostgreSQL's planner. An error leaves this function by a long jump.
///
/// # Safety
/// The arguments are valid for the planner, and the long jump skips no Rust destructor.
pub unsafe fn call_next(
    query: *mut pg_sys::Query,
    text: *const std::ffi::c_char,
    options: i32,
    params: pg_sys::ParamListInfo,
) -> *mut pg_sys::PlannedStmt {
    // SAFETY: the arguments are valid for the planner, and `NEXT` does not change after the preload.
    unsafe { NEXT.unwrap_or(standard_planner)(query, text, options, params) }
}
