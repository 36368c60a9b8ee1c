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

/// The time that a pass, a compaction or an erasure may still spend waiting for builds.
pub struct Patience(Duration);

impl Patience {
    pub fn new(is_automatic: bool) -> Self {
        Self(if is_automatic { AUTOMATIC_WAIT } else { REQUESTED_WAIT })
    }

    /// Returns how long to sleep in a wait that has lasted for `waited`, unless the time is used up.
    fn pause(&self, waited: Duration) -> Option<Duration> {
        (waited < self.0).then(|| (waited / 8).clamp(POLL_INTERVAL.0, POLL_INTERVAL.1))
    }

    fn spend(&mut self, waited: Duration) {
        self.0 = self.0.saturating_sub(waited);
    }
}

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

    /// Like [`Self::start`], and waits for the builds while there is patience. `connection` must not be in a transaction.
    pub async fn complete(&self, connection: &mut PgConnection, patience: &mut Patience) {
        let began = Instant::now();
        while self.start(connection).await
            && let Some(pause) = patience.pause(began.elapsed())
        {
            tokio::time::sleep(pause).await;
        }
        patience.spend(began.elapsed());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_waits_share_the_time() {
        let mut patience = Patience::new(true);
        patience.spend(AUTOMATIC_WAIT / 2);
        assert!(patience.pause(AUTOMATIC_WAIT / 4).is_some());
        assert!(patience.pause(AUTOMATIC_WAIT / 2).is_none());
        patience.spend(AUTOMATIC_WAIT);
        assert!(patience.pause(Duration::ZERO).is_none());
    }
}
