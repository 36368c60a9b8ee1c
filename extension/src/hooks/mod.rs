//! The hooks and transaction callbacks through which PostgreSQL calls the extension. Each is installed once, here.
//!
//! Hooks run for every statement, so each begins with a cheap test of whether a cold table may be involved.
//!
//! Most hook functions have no `#[pg_guard]`, so that PostgreSQL's errors pass through them unchanged. An error leaves
//! them by a long jump, so they must not hold a value with a destructor. They do their work in guarded functions.

mod authentication;
mod decoding;
mod executor_end;
mod executor_finish;
mod executor_start;
mod explain;
mod function_calls;
mod inspection;
mod log_mask;
mod object_access;
mod parse_analysis;
mod permissions;
mod planner;
mod subscriber;
mod transaction;
mod utility;

/// Installs all hooks.
///
/// # Safety
/// This runs once, while libraries are preloaded. A second call would make each hook its own predecessor.
pub unsafe fn install() {
    // SAFETY: the condition is the same.
    unsafe {
        authentication::install();
        parse_analysis::install();
        planner::install();
        permissions::install();
        executor_start::install();
        executor_finish::install();
        executor_end::install();
        explain::install();
        function_calls::install();
        utility::install();
        object_access::install();
        transaction::install();
        decoding::install();
        log_mask::install();
    }
}
