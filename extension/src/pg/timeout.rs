//! Applies the server's timers to a part of a statement, or to a step of a worker.

use std::{cell::Cell, ffi::c_int, sync::OnceLock};

use pgrx::pg_sys;

const STATEMENT_TIMEOUT: c_int = super::layouts::offsets::VALUE_STATEMENT_TIMEOUT;
/// `RegisterTimeout()` chooses a free ID if it gets one that is at least `USER_TIMEOUT`, whose value depends on the version.
const ANY_USER_TIMEOUT: c_int = 1_000;
/// How long canceled work may take to end.
const GRACE_MS: i32 = 10_000;

unsafe extern "C-unwind" {
    fn RegisterTimeout(id: c_int, handler: extern "C" fn()) -> c_int;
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

/// Runs a step of a worker with a [`limit`], and terminates the worker if the step outlasts that. A user's function can catch
/// a cancellation, but not a termination. The step must catch its own errors, and SIGTERM must have the handler of a backend.
pub fn enforce<T>(ms: i32, step: impl FnOnce() -> T) -> T {
    static TIMER: OnceLock<c_int> = OnceLock::new();
    extern "C" fn terminate() {
        // SAFETY: a signal handler may call this function.
        unsafe { libc::raise(libc::SIGTERM) };
    }
    // SAFETY: the worker is connected, so its timers are initialized. An error here would be FATAL, and would not return.
    let timer = *TIMER.get_or_init(|| unsafe { RegisterTimeout(ANY_USER_TIMEOUT, terminate) });
    limit(ms);
    // SAFETY: the timer is registered.
    unsafe { enable_timeout_after(timer, ms.saturating_add(GRACE_MS)) };
    let outcome = step();
    // SAFETY: the timer is registered.
    unsafe { disable_timeout(timer, false) };
    unlimit();
    outcome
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
