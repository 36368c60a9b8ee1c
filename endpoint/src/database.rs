//! A client's session in PostgreSQL, which lasts for one request.
//!
//! Sessions are not reused, so `pg_hba.conf`, the password, `NOLOGIN` and `VALID UNTIL` apply to every request.

use coldfront_core::sqlstate;
use coldfront_program::database::describe;
use coldfront_program::servers::Servers;
use sqlx::postgres::{PgConnectOptions, PgConnection};
use sqlx::{ConnectOptions, Connection};
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::login::Login;
use crate::refusal::Refusal;

/// These override the settings of the role and the database.
const SESSION_SETTINGS: &str = "SET search_path = pg_catalog, pg_temp; SET statement_timeout = '25s'; \
                                SET client_connection_check_interval = '1s'; SET client_min_messages = error; \
                                SET default_transaction_isolation = 'read committed'; SET jit = off";
const VERSION: &str = env!("CARGO_PKG_VERSION");
const INVALID_AUTHORIZATION_CLASS: &str = "28";
const INVALID_CATALOG_NAME: &str = "3D000";
const WRONG_OBJECT_TYPE: &str = "42809";
const NOT_IN_PREREQUISITE_STATE: &str = "55000";

pub struct Server {
    servers: Servers,
    free_sessions: Semaphore,
}

pub struct Session<'a> {
    connection: PgConnection,
    _permit: SemaphorePermit<'a>,
}

impl Server {
    pub fn new(servers: Servers, sessions: u16) -> Self {
        Self {
            servers: servers.map(ConnectOptions::disable_statement_logging),
            free_sessions: Semaphore::new(sessions.into()),
        }
    }

    pub async fn log_in(&self, login: &Login) -> Result<Session<'_>, Refusal> {
        let permit = self.free_sessions.acquire().await.expect("the semaphore is never closed");
        let connect = |options: PgConnectOptions| async move {
            let options = options.database(&login.database).username(&login.role).password(&login.password);
            PgConnection::connect_with(&options).await
        };
        let (connection, _) = self.servers.choose(connect).await.map_err(|failed| login_failure(failed.last.1))?;
        let mut session = Session { connection, _permit: permit };
        match session.prepare(&login.database).await {
            Ok(()) => Ok(session),
            Err(refusal) => {
                session.close().await;
                Err(refusal)
            }
        }
    }
}

impl Session<'_> {
    async fn prepare(&mut self, database: &str) -> Result<(), Refusal> {
        sqlx::raw_sql(SESSION_SETTINGS).execute(&mut self.connection).await.map_err(failure)?;
        if self.texts("SELECT extversion FROM pg_extension WHERE extname = 'coldfront'", &[]).await? != [VERSION] {
            return Err(Refusal::NoCatalog(format!(
                "database {database} does not have version {VERSION} of the extension coldfront: create or update it"
            )));
        }
        // A successful login does not show that anything has asked for the password, so the extension must confirm it.
        match self.texts("SELECT 'embedded' WHERE coldfront._endpoint_has_catalog()", &[]).await?.is_empty() {
            true => {
                Err(Refusal::NoCatalog(format!("database {database} uses a REST catalog: connect to that instead")))
            }
            false => Ok(()),
        }
    }

    pub async fn namespaces(&mut self) -> Result<Vec<String>, Refusal> {
        self.texts("SELECT DISTINCT schema_name FROM coldfront._endpoint_tables(NULL, NULL) ORDER BY 1", &[]).await
    }

    pub async fn tables(&mut self, namespace: &str) -> Result<Vec<String>, Refusal> {
        self.texts("SELECT table_name FROM coldfront._endpoint_tables($1, NULL) ORDER BY 1", &[namespace]).await
    }

    pub async fn has_table(&mut self, namespace: &str, name: &str) -> Result<bool, Refusal> {
        let found = self.texts("SELECT table_name FROM coldfront._endpoint_tables($1, $2)", &[namespace, name]).await?;
        Ok(!found.is_empty())
    }

    /// Returns the JSON text of a `LoadTableResult`.
    pub async fn load_table(&mut self, namespace: &str, name: &str) -> Result<Option<String>, Refusal> {
        let query = "SELECT result::text FROM coldfront._endpoint_load($1, $2) AS result WHERE result IS NOT NULL";
        Ok(self.texts(query, &[namespace, name]).await?.pop())
    }

    pub async fn close(self) {
        // The server also ends the session if this message does not reach it.
        let _ = self.connection.close().await;
    }

    async fn texts(&mut self, query: &'static str, arguments: &[&str]) -> Result<Vec<String>, Refusal> {
        let mut query = sqlx::query_scalar(query);
        for argument in arguments {
            query = query.bind(*argument);
        }
        query.fetch_all(&mut self.connection).await.map_err(failure)
    }
}

fn sqlstate_of(error: &sqlx::Error) -> String {
    error.as_database_error().and_then(|error| error.code()).unwrap_or_default().into_owned()
}

fn login_failure(error: sqlx::Error) -> Refusal {
    // The driver reports a character that SCRAM forbids in this way, and quotes it from the password.
    if matches!(error, sqlx::Error::Configuration(_)) {
        tracing::warn!("a login failed: the name or the password has a character that SCRAM does not allow");
        return Refusal::NotAuthorized;
    }
    let code = sqlstate_of(&error);
    if code.starts_with(INVALID_AUTHORIZATION_CLASS)
        || [INVALID_CATALOG_NAME, NOT_IN_PREREQUISITE_STATE, sqlstate::INSUFFICIENT_PRIVILEGE].contains(&code.as_str())
    {
        tracing::warn!(reason = error.as_database_error().map(|error| error.message()), "a login failed");
        return Refusal::NotAuthorized;
    }
    tracing::error!(reason = describe(&error), "could not connect to PostgreSQL");
    Refusal::Unavailable("could not connect to PostgreSQL: see the log of coldfront-endpoint".to_owned())
}

/// The client gets the server's message only if that explains why a table cannot be read in its present state.
fn failure(error: sqlx::Error) -> Refusal {
    let (code, reason) = (sqlstate_of(&error), describe(&error));
    tracing::warn!(reason, "a request failed");
    match code.as_str() {
        NOT_IN_PREREQUISITE_STATE => Refusal::Unavailable(reason),
        WRONG_OBJECT_TYPE => Refusal::PartialTable(reason),
        code if code.starts_with(INVALID_AUTHORIZATION_CLASS) => Refusal::NotAuthorized,
        _ => Refusal::Unavailable("PostgreSQL could not answer: see the log of coldfront-endpoint".to_owned()),
    }
}
