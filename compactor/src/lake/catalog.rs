//! Accesses the embedded lake's catalog, which is a table in the database.

use std::time::Duration;

use coldfront_core::frame::Lake;
use coldfront_core::ident::CATALOG_ALIAS;
use coldfront_lake::LakeError;
use coldfront_lake::catalog::{Catalog, TableId};
use coldfront_lake::embedded::catalog::{FileChange, Pointers};
use coldfront_lake::embedded::file_name;
use coldfront_program::database;
use coldfront_program::error::ProgramError;
use coldfront_program::servers::Servers;
use futures::FutureExt;
use futures::future::BoxFuture;
use sqlx::PgConnection;
use tokio::sync::{Mutex, MutexGuard};

/// How long a commit waits for another one to the same table. A backend holds the row at the end of its COMMIT only.
const LOCK_WAIT: Duration = Duration::from_secs(60);
/// Files are removed on the basis of these commits, so they must be durable.
const DURABLE: &str =
    "SELECT set_config('synchronous_commit', 'on', false) WHERE current_setting('synchronous_commit') = 'off'";

/// Returns the lake's catalog, which is either embedded or a REST catalog.
pub fn open(lake: &Lake, servers: &Servers) -> Result<Catalog, LakeError> {
    let session = Box::new(CatalogSession { servers: servers.clone(), session: Mutex::default() });
    if lake.is_embedded() { Catalog::embedded(lake, session) } else { Ok(Catalog::new(lake)?.with_committer(session)) }
}

/// Accesses the database in a separate session, so that a catalog commit does not wait for the
/// end of the transaction that prepared it.
pub(super) struct CatalogSession {
    servers: Servers,
    session: Mutex<Option<PgConnection>>,
}

impl CatalogSession {
    pub(super) async fn connect(&self) -> Result<PgConnection, ProgramError> {
        database::open(&self.servers, LOCK_WAIT).await
    }

    /// Returns the session, opening it if necessary.
    async fn open(&self) -> Result<MutexGuard<'_, Option<PgConnection>>, LakeError> {
        let mut session = self.session.lock().await;
        if session.is_none() {
            let mut opened = self.connect().await.map_err(|e| unreachable(e.to_string()))?;
            sqlx::query(DURABLE).execute(&mut opened).await.map_err(|e| unreachable(e.to_string()))?;
            *session = Some(opened);
        }
        Ok(session)
    }
}

/// Converts the result of a statement. An error discards the session, so that the next statement reconnects.
fn reset_on_error<T>(session: &mut Option<PgConnection>, result: sqlx::Result<T>) -> Result<T, LakeError> {
    result.map_err(|error| {
        *session = None;
        unreachable(error.to_string())
    })
}

fn unreachable(cause: String) -> LakeError {
    LakeError::Unreachable { at: "coldfront_catalog.iceberg_tables".to_owned(), cause }
}

impl Pointers for CatalogSession {
    fn get<'a>(&'a self, table: &'a TableId) -> BoxFuture<'a, Result<Option<String>, LakeError>> {
        async move {
            let mut session = self.open().await?;
            let Some(connection) = session.as_mut() else { return Ok(None) };
            let query = sqlx::query_scalar::<_, Option<String>>(
                "SELECT metadata_location FROM coldfront_catalog.iceberg_tables \
                 WHERE catalog_name = $1 AND table_namespace = $2 AND table_name = $3",
            );
            let query = query.bind(CATALOG_ALIAS).bind(table.namespace.join(".")).bind(&table.name);
            let found = query.fetch_optional(connection).await;
            reset_on_error(&mut session, found).map(Option::flatten)
        }
        .boxed()
    }

    fn announce<'a>(&'a self, table_uuid: &'a str, file_name: &'a str) -> BoxFuture<'a, Result<(), LakeError>> {
        async move {
            let mut session = self.open().await?;
            let Some(connection) = session.as_mut() else { return Ok(()) };
            let query = sqlx::query("SELECT coldfront._announce_commit($1, $2)").bind(table_uuid).bind(file_name);
            let announced = query.execute(connection).await;
            reset_on_error(&mut session, announced).map(drop)
        }
        .boxed()
    }

    /// The session with the write lock may end first, while the server still runs this statement. Writers could then
    /// change rows in the files that it replaces, so it locks those itself.
    fn set<'a>(
        &'a self,
        table: &'a TableId,
        from: &'a str,
        to: &'a str,
        adds_snapshot: bool,
    ) -> BoxFuture<'a, Result<bool, LakeError>> {
        async move {
            let mut session = self.open().await?;
            let Some(connection) = session.as_mut() else { return Ok(false) };
            let query = sqlx::query(
                "WITH announced AS (DELETE FROM coldfront.excused_commit WHERE file_name = $6) \
                 UPDATE coldfront_catalog.iceberg_tables SET metadata_location = $5, previous_metadata_location = $4 \
                 WHERE catalog_name = $1 AND table_namespace = $2 AND table_name = $3 AND metadata_location = $4 \
                 AND (SELECT CASE WHEN $7 THEN coldfront._lock_files(coldfront._table_ref($2, $3)) ELSE true END)",
            );
            let query = query.bind(CATALOG_ALIAS).bind(table.namespace.join(".")).bind(&table.name).bind(from).bind(to);
            let changed = query.bind(file_name(to)).bind(adds_snapshot).execute(&mut *connection).await;
            // Until a cold tier has a new summary, its statements ask the lake. They also make a worker try again.
            let refresh = sqlx::query("SELECT coldfront._refresh_summary(coldfront._table_ref($1, $2))");
            _ = refresh.bind(table.namespace.join(".")).bind(&table.name).execute(connection).await;
            reset_on_error(&mut session, changed).map(|changed| changed.rows_affected() == 1)
        }
        .boxed()
    }

    /// This runs in the session of [`Self::set`], which remembers the files that it has logged.
    fn log<'a>(&'a self, change: FileChange, files: &'a [String]) -> BoxFuture<'a, Result<(), LakeError>> {
        async move {
            let mut session = self.open().await?;
            let Some(connection) = session.as_mut() else { return Ok(()) };
            let query = sqlx::query(match change {
                FileChange::Written => "SELECT coldfront._log_ahead($1)",
                FileChange::Removed => "SELECT coldfront._log_removal($1)",
            });
            let logged = query.bind(files).execute(connection).await;
            reset_on_error(&mut session, logged).map(drop)
        }
        .boxed()
    }

    fn tables(&self) -> BoxFuture<'_, Result<Vec<TableId>, LakeError>> {
        async move {
            let mut session = self.open().await?;
            let Some(connection) = session.as_mut() else { return Ok(Vec::new()) };
            let query = sqlx::query_as::<_, (String, String)>(
                "SELECT table_namespace, table_name FROM coldfront_catalog.iceberg_tables WHERE catalog_name = $1",
            );
            let found = query.bind(CATALOG_ALIAS).fetch_all(connection).await;
            let tables = reset_on_error(&mut session, found)?;
            Ok(tables.iter().map(|(namespace, name)| TableId::new(namespace, name)).collect())
        }
        .boxed()
    }
}
