//! Runs code that may raise an error which must not abort the statement.

use std::{
    cell::Cell,
    panic::AssertUnwindSafe,
    time::{Duration, Instant},
};

use coldfront_core::frame::Failure;
use pgrx::{
    PgSqlErrorCode, PgTryBuilder,
    pg_sys::{self, panic::CaughtError},
};

use super::{compat, deadline::watch, interrupts, timeout};

/// Runs `action` in a subtransaction, and returns `None` if it raises an error. A cancel request, a recovery
/// conflict and a panic are not caught.
///
/// Memory is allocated in the caller's context. `action` must not keep any other resource.
pub fn attempt<T>(action: impl FnOnce() -> T) -> Option<T> {
    if !compat::may_begin_subtransaction() {
        return Some(action());
    }
    run(action, Some(PgSqlErrorCode::ERRCODE_T_R_SERIALIZATION_FAILURE)).ok()
}

/// Like [`attempt`], but returns the error's message, and also catches a serialization failure.
pub fn attempt_write<T>(action: impl FnOnce() -> T) -> Result<T, String> {
    run(action, None)
}

/// Like [`attempt_write`], but returns the SQLSTATE and the hint too, and also catches the overrun of an owner's code.
pub fn attempt_with_report<T>(action: impl FnOnce() -> T) -> Result<T, Failure> {
    in_subtransaction(action, true).map_err(|error| match *error {
        CaughtError::PostgresError(report) | CaughtError::ErrorReport(report)
            if report.sql_error_code() == PgSqlErrorCode::ERRCODE_QUERY_CANCELED
                && !watch::take_overrun(report.message()) =>
        {
            CaughtError::ErrorReport(report).rethrow()
        }
        CaughtError::PostgresError(report)
        | CaughtError::ErrorReport(report)
        | CaughtError::RustPanic { ereport: report, .. } => {
            // Each character of a SQLSTATE takes six bits.
            let character = |at: i32| char::from(b'0' + (report.sql_error_code() as i32 >> (6 * at) & 0x3f) as u8);
            let (detail, hint) = (report.detail().map(str::to_owned), report.hint().map(str::to_owned));
            Failure { sqlstate: (0..5).map(character).collect(), message: report.message().to_owned(), detail, hint }
        }
    })
}

/// Like [`attempt_write`], but also gives up after `ms` milliseconds. An earlier cancellation still ends the statement.
pub fn attempt_within<T>(ms: u16, action: impl FnOnce() -> T) -> Result<T, String> {
    let (end, is_limited) = (Instant::now() + Duration::from_millis(ms.into()), Cell::new(true));
    let unlimit = || is_limited.replace(false).then(timeout::unlimit);
    let limited = || {
        timeout::limit(ms.into());
        let value = action();
        unlimit();
        interrupts::serve();
        value
    };
    let outcome = in_subtransaction(limited, true);
    unlimit();
    match outcome.map_err(|error| *error) {
        Err(CaughtError::PostgresError(_)) if Instant::now() >= end => Err(format!("it takes more than {ms} ms")),
        outcome => message_of(outcome, None),
    }
}

/// Runs `action` in a subtransaction that is always rolled back. Its errors are raised again.
pub fn rehearse<T>(action: impl FnOnce() -> T) -> T {
    in_subtransaction(action, false).unwrap_or_else(|error| match *error {
        CaughtError::PostgresError(report) => CaughtError::ErrorReport(report).rethrow(),
        other => other.rethrow(),
    })
}

fn run<T>(action: impl FnOnce() -> T, uncaught: Option<PgSqlErrorCode>) -> Result<T, String> {
    message_of(in_subtransaction(action, true).map_err(|error| *error), uncaught)
}

fn message_of<T>(outcome: Result<T, CaughtError>, uncaught: Option<PgSqlErrorCode>) -> Result<T, String> {
    match outcome {
        Ok(value) => Ok(value),
        Err(CaughtError::PostgresError(report) | CaughtError::ErrorReport(report)) => {
            match [Some(PgSqlErrorCode::ERRCODE_QUERY_CANCELED), uncaught].contains(&Some(report.sql_error_code())) {
                true => CaughtError::ErrorReport(report).rethrow(),
                false => Err(report.message().to_owned()),
            }
        }
        Err(panic) => panic.rethrow(),
    }
}

fn in_subtransaction<T>(action: impl FnOnce() -> T, keeps_changes: bool) -> Result<T, Box<CaughtError>> {
    // SAFETY: the subtransaction ends on both paths, and each restores the caller's memory context and resource owner,
    // as an EXCEPTION block of PL/pgSQL does.
    unsafe {
        let (context, owner) = (pg_sys::CurrentMemoryContext, pg_sys::CurrentResourceOwner);
        pg_sys::BeginInternalSubTransaction(std::ptr::null());
        pg_sys::CurrentMemoryContext = context;
        let outcome =
            PgTryBuilder::new(AssertUnwindSafe(|| Ok(action()))).catch_others(|error| Err(Box::new(error))).execute();
        match outcome {
            Ok(_) if keeps_changes => pg_sys::ReleaseCurrentSubTransaction(),
            _ => pg_sys::RollbackAndReleaseCurrentSubTransaction(),
        }
        pg_sys::CurrentMemoryContext = context;
        pg_sys::CurrentResourceOwner = owner;
        outcome
    }
}
