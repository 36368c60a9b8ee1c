//! Has the indexes that statements are using built for the new files of a table. See
//! `extension/src/table/indexes/upkeep/preparation.rs`.

use std::time::{Duration, Instant};

use coldfront_core::quote;
use sqlx::PgConnection;

use crate::database::describe;

/// The builds go on after these times. Other tables wait for their turn in an automatic run.
const AUTOMATIC_WAIT: Duration = Duration::from_secs(60);
const REQUESTED_WAIT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(500));

/// A table whose indexes are wanted.
pub struct Indexes {
    /// The name as SQL needs it.
    pub table: String,
    /// Unique indexes count as used.
    pub with_keys: bool,
}

impl Indexes {
    pub fn of(schema: &str, table: &str) -> Self {
        Self { table: format!("{}.{}", quote::ident(schema), quote::ident(table)), with_keys: false }
    }

    /// Starts the builds, and returns whether any is running. A failure only leaves them to the first lookup.
    pub async fn start(&self, connection: &mut PgConnection) -> bool {
        let query =
            sqlx::query_scalar::<_, Option<bool>>("SELECT coldfront._prepare_indexes(pg_catalog.to_regclass($1), $2)");
        match query.bind(&self.table).bind(self.with_keys).fetch_one(connection).await {
            Ok(is_building) => is_building == Some(true),
            Err(error) => {
                tracing::warn!(table = self.table, "could not prepare the indexes: {}", describe(&error));
                false
            }
        }
    }

    /// Like [`Self::start`], and waits for the builds. `connection` must not be in a transaction.
    pub async fn complete(&self, connection: &mut PgConnection, is_automatic: bool) {
        let (began, limit) = (Instant::now(), if is_automatic { AUTOMATIC_WAIT } else { REQUESTED_WAIT });
        while self.start(connection).await && began.elapsed() < limit {
            tokio::time::sleep((began.elapsed() / 8).clamp(POLL_INTERVAL.0, POLL_INTERVAL.1)).await;
        }
    }
}
