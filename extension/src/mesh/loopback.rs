//! The backend's connection to its own server, on which statements commit immediately. It is kept across transactions.

use std::cell::RefCell;

use crate::{
    error::{Error, Result},
    gucs,
    pg::{
        process,
        remote::{Failure, Remote},
    },
};

thread_local! {
    static LOOPBACK: RefCell<Option<Remote>> = const { RefCell::new(None) };
}

/// Overrides per-database and per-role settings, and returns the identity of the server that was reached.
const OPEN: &str = include_str!("../../sql/query/loopback_open.sql");

/// The first column of the first row of a query.
pub fn value(sql: &str) -> Result<Option<String>> {
    LOOPBACK.with_borrow_mut(|loopback| {
        let mut outcome = rows(loopback, sql);
        // The session may have ended since its last use. All statements sent here are safe to repeat.
        if matches!(&outcome, Err(failure) if failure.is_connection_lost) {
            *loopback = None;
            outcome = rows(loopback, sql);
        }
        let rows = outcome.map_err(|failure| explain(&failure))?;
        Ok(rows.into_iter().next().and_then(|row| row.into_iter().next().flatten()))
    })
}

/// Runs a command during transaction cleanup. It never opens a connection and never fails.
pub fn post(sql: &str) {
    LOOPBACK.with(|loopback| {
        // The connection is still borrowed if a FATAL error interrupted a wait on it.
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
    let (started, database) = (process::server_start(), process::database().to_u32());
    match reached == format!("{started} {database}") {
        true => Ok(remote),
        false => Err(Failure::of("The connection reached another server or database, or does not use a Unix socket.")),
    }
}

fn explain(failure: &Failure) -> Error {
    Error::Refused {
        sqlstate: "08001",
        message: "coldfront: loopback connection for write locks failed".into(),
        detail: Some(failure.message.clone()),
        hint: Some(
            "coldfront.loopback_dsn must connect to this database as a superuser over a Unix socket. Each session that \
             writes to cold tables uses an extra connection, which counts toward max_connections."
                .into(),
        ),
    }
}
