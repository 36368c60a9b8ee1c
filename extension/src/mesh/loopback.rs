//! This backend's connection to its own server, kept from one transaction to the next: what runs there is committed at once.

use std::cell::RefCell;

use pgrx::pg_sys;

use crate::{
    error::{Error, Result},
    gucs,
    pg::remote::{Failure, Remote},
};

thread_local! {
    static LOOPBACK: RefCell<Option<Remote>> = const { RefCell::new(None) };
}

/// Makes the session independent of what its database and role have set, and says which server it has reached.
const OPEN: &str = include_str!("../../sql/query/loopback_open.sql");

/// The first column of the first row of a query.
pub fn value(sql: &str) -> Result<Option<String>> {
    LOOPBACK.with_borrow_mut(|loopback| {
        let mut outcome = rows(loopback, sql);
        // Its session may have ended since the last use. All that runs here may run twice.
        if matches!(&outcome, Err(failure) if failure.is_connection_lost) {
            *loopback = None;
            outcome = rows(loopback, sql);
        }
        let rows = outcome.map_err(|failure| explain(&failure))?;
        Ok(rows.into_iter().next().and_then(|row| row.into_iter().next().flatten()))
    })
}

/// Runs a statement without a result while a transaction ends: on an open connection, and without failing.
pub fn post(sql: &str) {
    LOOPBACK.with(|loopback| {
        // It is in use where a FATAL error ends the process from inside a wait.
        let Ok(mut loopback) = loopback.try_borrow_mut() else { return };
        if let Some(remote) = loopback.as_mut()
            && remote.command_at_end(sql).is_err()
        {
            *loopback = None;
        }
    });
}

fn rows(loopback: &mut Option<Remote>, sql: &str) -> std::result::Result<Vec<Vec<Option<String>>>, Failure> {
    if loopback.is_none() {
        *loopback = Some(open()?);
    }
    loopback.as_mut().map_or_else(|| Ok(Vec::new()), |remote| remote.rows(sql, 1))
}

fn open() -> std::result::Result<Remote, Failure> {
    let mut remote = Remote::connect(&gucs::loopback_dsn(), "coldfront_loopback")?;
    let reached = remote.rows(OPEN, 1)?.pop().and_then(|mut row| row.pop().flatten()).unwrap_or_default();
    // SAFETY: plain reads of the process's state.
    let (started, database) = unsafe { (pg_sys::PgStartTime, pg_sys::MyDatabaseId.to_u32()) };
    match reached == format!("{started} {database}") {
        true => Ok(remote),
        false => Err(Failure::of("It leads to another server or database, or not through a Unix socket.")),
    }
}

fn explain(failure: &Failure) -> Error {
    Error::Refused {
        sqlstate: "08001",
        message: "coldfront: this server's connection to itself failed, by which writers take their turn".into(),
        detail: Some(failure.message.clone()),
        hint: Some(
            "coldfront.loopback_dsn must lead to this database through a Unix socket, as a superuser; each session that \
             writes to cold tables needs one more of max_connections."
                .into(),
        ),
    }
}
