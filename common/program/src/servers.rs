//! Chooses one of the servers that a connection string lists, by libpq's rules.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::{io, time::Duration};

use sqlx::postgres::{PgConnectOptions, PgConnection};
use sqlx::{Connection, Row};

use crate::dsn::Wanted;

const CANNOT_CONNECT_NOW: &str = "57P03";

#[derive(Clone, Debug)]
pub struct Servers {
    /// There is at least one.
    all: Vec<PgConnectOptions>,
    wanted: Wanted,
    timeout: Option<Duration>,
    /// The position of the server that was chosen last. It is tried first, because the sessions of a program share locks,
    /// and must not part when an earlier host of the list returns.
    chosen: Arc<AtomicUsize>,
}

/// Why no session was opened, for each server that was tried.
pub struct Failures {
    pub earlier: Vec<(PgConnectOptions, sqlx::Error)>,
    pub last: Box<(PgConnectOptions, sqlx::Error)>,
}

/// How well a server suits `target_session_attrs`.
enum Fit {
    Good,
    /// It is used if no other server is better.
    Tolerable,
    Unsuitable(&'static str),
}

impl Servers {
    pub(crate) fn new(all: Vec<PgConnectOptions>, wanted: Wanted, timeout: Option<Duration>) -> Self {
        assert!(!all.is_empty(), "a connection string has at least the default host");
        Self { all, wanted, timeout, chosen: Arc::default() }
    }

    /// Changes the options of each server.
    #[must_use]
    pub fn map(self, change: impl Fn(PgConnectOptions) -> PgConnectOptions) -> Self {
        Self { all: self.all.into_iter().map(change).collect(), ..self }
    }

    #[cfg(test)]
    pub(crate) fn all(&self) -> &[PgConnectOptions] {
        &self.all
    }

    /// Calls `connect` for one server after the other, and returns the first suitable session with its options.
    pub async fn choose<Connecting: Future<Output = Result<PgConnection, sqlx::Error>>>(
        &self,
        connect: impl Fn(PgConnectOptions) -> Connecting,
    ) -> Result<(PgConnection, &PgConnectOptions), Failures> {
        let first = self.chosen.load(Relaxed);
        let (mut chosen, mut failures) = (None, Vec::new());
        for at in [first].into_iter().chain((0..self.all.len()).filter(|at| *at != first)) {
            let options = &self.all[at];
            let unused = match self.attempt(connect(options.clone())).await {
                Ok((connection, Fit::Good)) => {
                    close(chosen.replace((connection, at)).map(|(tolerable, _)| tolerable)).await;
                    break;
                }
                Ok((connection, Fit::Tolerable)) if chosen.is_none() => {
                    chosen = Some((connection, at));
                    continue;
                }
                Ok((connection, Fit::Tolerable)) => connection,
                Ok((connection, Fit::Unsuitable(reason))) => {
                    failures.push((options.clone(), io::Error::other(reason).into()));
                    connection
                }
                Err(error) => {
                    let is_final = is_refusal(&error);
                    failures.push((options.clone(), error));
                    if is_final { break } else { continue }
                }
            };
            close(Some(unused)).await;
        }
        match (chosen, failures.pop()) {
            (Some((connection, at)), _) => {
                self.chosen.store(at, Relaxed);
                Ok((connection, &self.all[at]))
            }
            (None, last) => Err(Failures { earlier: failures, last: last.expect("each server has failed").into() }),
        }
    }

    async fn attempt(
        &self,
        connecting: impl Future<Output = Result<PgConnection, sqlx::Error>>,
    ) -> Result<(PgConnection, Fit), sqlx::Error> {
        let work = async {
            let mut connection = connecting.await?;
            // A single server leaves no choice, and a service waits there until it is promoted.
            let fit = if self.all.len() == 1 { Fit::Good } else { self.judge(&mut connection).await? };
            Ok((connection, fit))
        };
        let Some(limit) = self.timeout else { return work.await };
        let expired = |_| io::Error::new(io::ErrorKind::TimedOut, format!("no answer within {} s", limit.as_secs()));
        tokio::time::timeout(limit, work).await.map_err(expired)?
    }

    async fn judge(&self, connection: &mut PgConnection) -> Result<Fit, sqlx::Error> {
        const STATE: &str =
            "SELECT pg_catalog.pg_is_in_recovery(), pg_catalog.current_setting('transaction_read_only')";
        let state = sqlx::raw_sql(STATE).fetch_one(connection).await?;
        let (is_standby, is_read_only) = (state.try_get(0)?, state.try_get::<&str, _>(1)? == "on");
        Ok(match (self.wanted, is_standby, is_read_only) {
            // libpq would take a standby, on which the programs can only wait.
            (Wanted::Any, true, _) | (Wanted::PreferStandby, false, _) => Fit::Tolerable,
            (Wanted::ReadWrite, _, true) => Fit::Unsuitable("the session is read-only"),
            (Wanted::ReadOnly, _, false) => Fit::Unsuitable("the session is not read-only"),
            (Wanted::Primary, true, _) => Fit::Unsuitable("the server is a standby"),
            (Wanted::Standby, false, _) => Fit::Unsuitable("the server is not a standby"),
            _ => Fit::Good,
        })
    }
}

/// Whether a running server has refused the login, in which case libpq tries no further host.
fn is_refusal(error: &sqlx::Error) -> bool {
    error.as_database_error().is_some_and(|error| error.code().as_deref() != Some(CANNOT_CONNECT_NOW))
}

async fn close(connection: Option<PgConnection>) {
    if let Some(connection) = connection {
        // The server also ends the session if this message does not reach it.
        let _ = connection.close().await;
    }
}
