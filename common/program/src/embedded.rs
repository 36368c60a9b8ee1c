//! The catalog of the embedded lake, as the programs reach it: a table of the database.

use std::time::Duration;

use coldfront_core::frame::Lake;
use coldfront_core::ident::CATALOG_ALIAS;
use coldfront_lake::LakeError;
use coldfront_lake::catalog::{Catalog, TableId};
use coldfront_lake::embedded::catalog::Pointers;
use futures::FutureExt;
use futures::future::BoxFuture;
use sqlx::PgConnection;
use sqlx::postgres::PgConnectOptions;
use tokio::sync::{Mutex, MutexGuard};

use crate::database;

/// How long a commit waits for another one to the same table. A backend holds the row at the end of its COMMIT only.
const LOCK_WAIT: Duration = Duration::from_secs(60);
/// Files go on the strength of what was committed here, so that has to be on disk.
const DURABLE: &str =
    "SELECT set_config('synchronous_commit', 'on', false) WHERE current_setting('synchronous_commit') = 'off'";

/// The catalog of a lake, whichever it has.
pub fn catalog(lake: &Lake, options: &PgConnectOptions) -> Result<Catalog, LakeError> {
    match lake.is_embedded() {
        true => Catalog::embedded(lake, Box::new(Rows { options: options.clone(), session: Mutex::default() })),
        false => Catalog::new(lake),
    }
}

/// `coldfront_catalog.iceberg_tables`, on a session of its own: commits do not wait for the transactions that prepare them.
struct Rows {
    options: PgConnectOptions,
    session: Mutex<Option<PgConnection>>,
}

impl Rows {
    /// The session, opened if need be.
    async fn open(&self) -> Result<MutexGuard<'_, Option<PgConnection>>, LakeError> {
        let mut session = self.session.lock().await;
        if session.is_none() {
            let mut opened =
                database::connect(&self.options, LOCK_WAIT).await.map_err(|e| unreachable(e.to_string()))?;
            sqlx::query(DURABLE).execute(&mut opened).await.map_err(|e| unreachable(e.to_string()))?;
            *session = Some(opened);
        }
        Ok(session)
    }
}

/// Passes on what a statement gave. After an error, the next one has a new session.
fn told<T>(session: &mut Option<PgConnection>, result: sqlx::Result<T>) -> Result<T, LakeError> {
    result.map_err(|error| {
        *session = None;
        unreachable(error.to_string())
    })
}

fn unreachable(cause: String) -> LakeError {
    LakeError::Unreachable { at: "coldfront_catalog.iceberg_tables".to_owned(), cause }
}

impl Pointers for Rows {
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
            told(&mut session, found).map(Option::flatten)
        }
        .boxed()
    }

    fn set<'a>(&'a self, table: &'a TableId, from: &'a str, to: &'a str) -> BoxFuture<'a, Result<bool, LakeError>> {
        async move {
            let mut session = self.open().await?;
            let Some(connection) = session.as_mut() else { return Ok(false) };
            let query = sqlx::query(
                "UPDATE coldfront_catalog.iceberg_tables SET metadata_location = $5, previous_metadata_location = $4 \
                 WHERE catalog_name = $1 AND table_namespace = $2 AND table_name = $3 AND metadata_location = $4",
            );
            let query = query.bind(CATALOG_ALIAS).bind(table.namespace.join(".")).bind(&table.name).bind(from).bind(to);
            let changed = query.execute(connection).await;
            told(&mut session, changed).map(|changed| changed.rows_affected() == 1)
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
            let tables = told(&mut session, found)?;
            Ok(tables.iter().map(|(namespace, name)| TableId::new(namespace, name)).collect())
        }
        .boxed()
    }
}
