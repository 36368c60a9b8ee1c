//! The `ExecutorEnd` hook, which completes the writes of a statement to real tables.

use pgrx::pg_sys;

use crate::table::access::statement;

static mut PREVIOUS: pg_sys::ExecutorEnd_hook_type = None;

unsafe extern "C-unwind" {
    /// Declared without pgrx's guard, so that errors pass through unchanged.
    fn standard_ExecutorEnd(description: *mut pg_sys::QueryDesc);
}

unsafe extern "C-unwind" fn end(description: *mut pg_sys::QueryDesc) {
    // SAFETY: PostgreSQL passes a started executor to the hook, and it is passed on unchanged.
    unsafe {
        let has_written = statement::is_running() && statement::end((*description).estate as usize);
        PREVIOUS.unwrap_or(standard_ExecutorEnd)(description);
        if has_written {
            statement::drain_due();
        }
    }
}

/// # Safety
/// As for [`super::install`].
pub unsafe fn install() {
    // SAFETY: libraries are being preloaded, so no hook is running.
    unsafe {
        PREVIOUS = pg_sys::ExecutorEnd_hook;
        pg_sys::ExecutorEnd_hook = Some(end);
    }
}
