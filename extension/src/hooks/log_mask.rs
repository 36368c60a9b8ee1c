//! The `emit_log` hook, which keeps statements that set credentials out of the server log.
//!
//! A statement can be logged through `log_min_error_statement`, through `log_statement`, and with its parameters
//! through `log_min_duration_statement`. Error messages themselves are still logged.

use std::ffi::CStr;

use coldfront_core::credential_text::may_have_credential;
use pgrx::{pg_guard, pg_sys};

/// The text that is logged instead of such a statement.
const REPLACEMENT: &CStr = c"statement or setting with credentials (its text is not logged)";

static mut PREVIOUS: pg_sys::emit_log_hook_type = None;

#[pg_guard]
unsafe extern "C-unwind" fn emit_log(data: *mut pg_sys::ErrorData) {
    // SAFETY: the server passes a valid ErrorData; replaced texts are allocated where it expects them to be freed.
    unsafe {
        let holds =
            |text: *const std::ffi::c_char| !text.is_null() && may_have_credential(CStr::from_ptr(text).to_bytes());
        // The detail of a logged EXECUTE shows what was prepared.
        // A reloaded setting is logged without any statement.
        let texts = [pg_sys::debug_query_string, (*data).detail.cast_const(), (*data).message.cast_const()];
        if (*data).output_to_server && texts.into_iter().any(holds) {
            (*data).hide_stmt = true;
            (*data).hide_ctx = true;
            (*data).detail_log = std::ptr::null_mut();
            let logs_the_statement = (*data).elevel <= pg_sys::LOG as i32;
            if logs_the_statement && (holds((*data).message) || holds((*data).detail)) {
                (*data).message = pg_sys::MemoryContextStrdup((*data).assoc_context, REPLACEMENT.as_ptr());
                (*data).detail = std::ptr::null_mut();
            }
        }
        if let Some(previous) = PREVIOUS {
            pg_sys::ffi::pg_guard_ffi_boundary(|| previous(data));
        }
    }
}

/// Installs the hook. Runs once, at load.
/// # Safety
/// As for [`super::install`].
pub unsafe fn install() {
    // SAFETY: this runs once in the single-threaded postmaster, while libraries are preloaded.
    unsafe {
        PREVIOUS = pg_sys::emit_log_hook;
        pg_sys::emit_log_hook = Some(emit_log);
    }
}
