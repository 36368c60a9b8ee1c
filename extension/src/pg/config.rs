//! Settings of the server and of other extensions.

use std::{ffi::CStr, time::Duration};

use pgrx::pg_sys;

/// Whether pg_upgrade has started this server.
pub fn is_binary_upgrade() -> bool {
    // SAFETY: the postmaster sets the flag from its arguments before it loads libraries, and never changes it.
    unsafe { pg_sys::IsBinaryUpgrade }
}

/// `lock_timeout`; None for no limit.
pub fn lock_timeout() -> Option<Duration> {
    // SAFETY: a plain read of process-local state.
    let limit_ms = unsafe { pg_sys::LockTimeout };
    (limit_ms > 0).then(|| Duration::from_millis(limit_ms.unsigned_abs().into()))
}

/// Gives a setting that another extension may define later a value, for SHOW and SET, unless it has one.
pub fn offer_placeholder(name: &CStr, value: &CStr) {
    // SAFETY: valid C strings; the server copies them. It runs at load, where setting anything is allowed.
    unsafe {
        if pg_sys::GetConfigOption(name.as_ptr(), true, false).is_null() {
            let (context, source) = (pg_sys::GucContext::PGC_USERSET, pg_sys::GucSource::PGC_S_DEFAULT);
            pg_sys::SetConfigOption(name.as_ptr(), value.as_ptr(), context, source);
        }
    }
}

/// Value of another extension's setting, if it is there and a number.
pub fn number_of_other(name: &CStr) -> Option<i32> {
    // SAFETY: a valid C string; a missing setting gives null, others a string of the server's.
    unsafe {
        let value = pg_sys::GetConfigOption(name.as_ptr(), true, false);
        if value.is_null() { None } else { CStr::from_ptr(value).to_str().ok()?.trim().parse().ok() }
    }
}
