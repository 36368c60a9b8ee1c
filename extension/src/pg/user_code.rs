//! Keeps the code of users out of the reports on all tables.
//!
//! A timeout would not be enough. A function can catch the cancellation, raise 57014 itself, or end the session.

use std::{cell::Cell, panic::AssertUnwindSafe};

use pgrx::{
    PgSqlErrorCode, PgTryBuilder, pg_guard,
    pg_sys::{self, Oid, panic::CaughtError},
};

use super::{
    catalog, config,
    deadline::watch,
    functions,
    switch::{self, Switch},
    syscache,
};

/// The OIDs of the languages `internal` and `c`, in which only a superuser can define a function.
pub const COMPILED: [u32; 2] = [12, 13];

thread_local! {
    static IS_REFUSED: Cell<bool> = const { Cell::new(false) };
}

/// Runs `f`, in which the expressions of an owner can call only compiled functions without side effects.
pub fn refusing<T>(f: impl FnOnce() -> T) -> T {
    config::with_local(&IS_REFUSED, true, f)
}

pub fn is_refused() -> bool {
    IS_REFUSED.get()
}

/// Runs work that needs an owner's functions. If RAISE imitates a cancellation in one of them, that becomes an ordinary error,
/// so that a loop over all tables can go on. So does the end of the deadline of [`watch::in_report`].
pub fn without_false_cancel<T>(f: impl FnOnce() -> T) -> T {
    let unmask = |error: CaughtError| match &error {
        CaughtError::PostgresError(report) | CaughtError::ErrorReport(report)
            if report.function_name() == Some("exec_stmt_raise") || watch::has_ended_report(report.message()) =>
        {
            pgrx::ereport!(ERROR, PgSqlErrorCode::ERRCODE_RAISE_EXCEPTION, report.message().to_owned());
        }
        _ => error.rethrow(),
    };
    PgTryBuilder::new(AssertUnwindSafe(f)).catch_when(PgSqlErrorCode::ERRCODE_QUERY_CANCELED, unmask).execute()
}

/// PostgreSQL announces each function of an expression before it evaluates any of it.
#[pg_guard]
pub extern "C-unwind" fn before_call(function: Oid) {
    let is_harmless = |form: &pg_sys::FormData_pg_proc| {
        form.provolatile as u8 != pg_sys::PROVOLATILE_VOLATILE
            && (catalog::is_built_in(function) || COMPILED.contains(&form.prolang.to_u32()))
    };
    let is_owner_s = matches!(switch::innermost(), Switch::To(_) | Switch::UntilEvaluation(_));
    if is_owner_s && syscache::read(function, is_harmless) != Some(true) {
        let message = format!("coldfront: a report does not call the function {}", functions::signature(function));
        pgrx::ereport!(ERROR, PgSqlErrorCode::ERRCODE_FEATURE_NOT_SUPPORTED, message);
    }
}
