//! The server's own timer of statements, for a part of one.

use std::{cell::Cell, ffi::c_int};

use pgrx::pg_sys;

/// `STATEMENT_TIMEOUT` of `utils/timeout.h`.
const STATEMENT_TIMEOUT: c_int = 3;

unsafe extern "C-unwind" {
    fn enable_timeout_after(id: c_int, delay_ms: c_int);
    fn enable_timeout_at(id: c_int, at: pg_sys::TimestampTz);
    fn disable_timeout(id: c_int, keep_indicator: bool);
    fn get_timeout_active(id: c_int) -> bool;
    fn get_timeout_finish_time(id: c_int) -> pg_sys::TimestampTz;
}

thread_local! {
    /// When the statement itself has to end, if the user limits it, while [`limit`] holds.
    static OWN: Cell<Option<pg_sys::TimestampTz>> = const { Cell::new(None) };
}

/// Cancels the statement as `statement_timeout` does if [`unlimit`] is not called within so many milliseconds.
/// A limit of the user's that ends sooner stays. The end of the statement ends this one too.
pub fn limit(ms: i32) {
    // SAFETY: the functions of `timeout.c` may be called by a backend at any time, and the timeout is registered.
    unsafe {
        let own = get_timeout_active(STATEMENT_TIMEOUT).then(|| get_timeout_finish_time(STATEMENT_TIMEOUT));
        OWN.set(own);
        let end = pg_sys::GetCurrentTimestamp() + i64::from(ms) * 1_000;
        if own.is_none_or(|own| end < own) {
            enable_timeout_after(STATEMENT_TIMEOUT, ms);
        }
    }
}

/// Lets the statement go on for as long as the user allows.
pub fn unlimit() {
    // SAFETY: as above.
    unsafe {
        match OWN.take() {
            Some(own) => enable_timeout_at(STATEMENT_TIMEOUT, own),
            None => disable_timeout(STATEMENT_TIMEOUT, false),
        }
    }
}
