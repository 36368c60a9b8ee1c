//! EXPLAIN properties of scans.

use std::ffi::CString;

use pgrx::pg_sys;

use super::stream;

pub unsafe fn text(label: &std::ffi::CStr, value: &str, es: *mut pg_sys::ExplainState) {
    if let Ok(value) = CString::new(value) {
        // SAFETY: valid C strings and explain state.
        unsafe { pg_sys::ExplainPropertyText(label.as_ptr(), value.as_ptr(), es) }
    }
}

pub unsafe fn number(label: &std::ffi::CStr, value: u64, es: *mut pg_sys::ExplainState) {
    // SAFETY: valid C string and explain state.
    unsafe { pg_sys::ExplainPropertyInteger(label.as_ptr(), std::ptr::null(), value as i64, es) }
}

/// What the engine sent.
pub unsafe fn delivered(delivered: stream::ScanStats, es: *mut pg_sys::ExplainState) {
    // SAFETY: valid explain state.
    unsafe {
        number(c"Engine Rows", delivered.rows, es);
        number(c"Engine Bytes", delivered.bytes, es);
        if let Some(taken) = delivered.shortcut {
            text(c"Engine Shortcut Taken", if taken { "yes" } else { "no" }, es);
        }
        if delivered.files_known {
            number(c"Engine Files", delivered.files, es);
        }
    }
}
