//! Applies the server's statement timer to a part of a statement.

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
    /// The deadline from the user's `statement_timeout`, saved while [`limit`] is in effect.
    static USER_DEADLINE: Cell<Option<pg_sys::TimestampTz>> = const { Cell::new(None) };
}

/// Cancels the statement as `statement_timeout` would, unless [`unlimit`] is called within `ms` milliseconds. An
/// earlier user deadline still applies. The limit ends with the statement.
pub fn limit(ms: i32) {
    // SAFETY: the functions of `timeout.c` may be called by a backend at any time, and the timeout is registered.
    unsafe {
        let deadline = get_timeout_active(STATEMENT_TIMEOUT).then(|| get_timeout_finish_time(STATEMENT_TIMEOUT));
        USER_DEADLINE.set(deadline);
        let end = pg_sys::GetCurrentTimestamp() + i64::from(ms) * 1_000;
        if deadline.is_none_or(|deadline| end < deadline) {
            enable_timeout_after(STATEMENT_TIMEOUT, ms);
        }
    }
}

/// Restores the user's statement timeout.
pub fn unlimit() {
    // SAFETY: every backend registers STATEMENT_TIMEOUT, and may enable or disable it at any time.
    unsafe {
        match USER_DEADLINE.take() {
            Some(deadline) => enable_timeout_at(STATEMENT_TIMEOUT, deadline),
            None => disable_timeout(STATEMENT_TIMEOUT, false),
        }
    }
}

/// Whether the current statement has exceeded `statement_timeout`. PostgreSQL stops the timer before it commits, but
/// keeps the time at which it would have fired.
pub fn has_elapsed() -> bool {
    // SAFETY: these only read process-local state.
    unsafe {
        let statement = pg_sys::GetCurrentStatementStartTimestamp()..pg_sys::GetCurrentTimestamp();
        pg_sys::StatementTimeout > 0 && statement.contains(&get_timeout_finish_time(STATEMENT_TIMEOUT))
    }
}
