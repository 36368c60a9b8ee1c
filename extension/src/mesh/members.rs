//! Runs statements on other servers for `coldfront.mesh_join` and related functions.

use pgrx::pg_extern;

use crate::{
    error::{Error, OrRaise, Result},
    pg::remote::{Failure, Remote},
};

fn query(dsn: &str, sql: &str) -> Result<Option<String>> {
    let explain = |failure: Failure| Error::Refused {
        sqlstate: "08001",
        message: "coldfront: could not query another server".into(),
        detail: Some(failure.message),
        hint: Some(
            "The connection string must specify a superuser and a database in which coldfront is installed.".into(),
        ),
    };
    let rows = Remote::connect(dsn, "coldfront_mesh").and_then(|mut remote| remote.rows(sql, 1)).map_err(explain)?;
    Ok(rows.into_iter().next().and_then(|row| row.into_iter().next().flatten()))
}

/// Runs a statement on a server, and returns the first column of its first row.
#[pg_extern]
fn _remote(dsn: &str, sql: &str) -> Option<String> {
    query(dsn, sql).or_raise()
}
