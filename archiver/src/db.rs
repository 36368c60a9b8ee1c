//! Database connections, and lock retries with short timeouts so that other sessions never queue for long.

use std::time::{Duration, Instant};

use sqlx::postgres::{PgConnection, Postgres};
use sqlx::{Connection, Transaction};

pub use coldfront_program::database::During;
use coldfront_program::database::{self, DatabaseError};
use coldfront_program::table::Table;

use crate::error::{Error, Result};
use crate::settings::Settings;

/// The initial and the maximum delay between lock attempts.
const PAUSE: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);

pub async fn connect(settings: &Settings) -> Result<PgConnection> {
    Ok(database::open(&settings.connection, settings.lock_wait).await?)
}

/// Each session runs this before it touches a table. Its parameters are the schema and the name of that table.
pub const WORK_ON: &str = "SELECT coldfront._work_on($1, $2)";

/// Opens a session for the work on one table, whose name keeps its meaning until the session ends.
pub async fn connect_for(table: &Table, settings: &Settings) -> Result<PgConnection> {
    let mut connection = connect(settings).await?;
    let query = sqlx::query(WORK_ON).bind(&table.schema).bind(&table.name);
    query.execute(&mut connection).await.during(format!("looking up {table}"))?;
    Ok(connection)
}

/// The retry state for a lock.
pub struct LockRetries {
    began: Instant,
    wait: Duration,
    failed: u32,
    pause: Duration,
}

impl LockRetries {
    /// Allows retries for the duration `wait`.
    pub fn new(wait: Duration) -> Self {
        Self { began: Instant::now(), wait, failed: 0, pause: PAUSE }
    }

    /// Sets `lock_timeout` for the next attempt's transaction.
    pub async fn limit(&self, transaction: &mut PgConnection) -> std::result::Result<(), sqlx::Error> {
        sqlx::query("SELECT set_config('lock_timeout', current_setting('coldfront.lock_queue_ms'), true)")
            .execute(transaction)
            .await
            .map(|_| ())
    }

    pub fn failed(&self) -> u32 {
        self.failed
    }

    /// Sleeps after a failed attempt, or returns an error if the deadline has passed.
    pub async fn pause(&mut self, what: &str, why: &sqlx::Error) -> Result<()> {
        let pause = self.pause;
        self.pause = (self.pause * 2).min(PAUSE_MAX);
        self.pause_for(pause, what, database::describe(why)).await
    }

    /// Like [`Self::pause`], for an attempt that was skipped. The delay is shorter, because no session was blocked.
    pub async fn skip(&mut self, what: &str, why: String) -> Result<()> {
        self.pause_for(2 * PAUSE, what, why).await
    }

    async fn pause_for(&mut self, pause: Duration, what: &str, why: String) -> Result<()> {
        if self.began.elapsed() > self.wait {
            return Err(Error::Busy { what: what.to_owned(), waited_s: self.wait.as_secs(), last: why });
        }
        self.failed += 1;
        // Add jitter of ±50%, so that two competing sessions do not retry in lockstep.
        let factor = 0.5 + f64::from(getrandom::u32().unwrap_or(0)) / f64::from(u32::MAX);
        tokio::time::sleep(pause.mul_f64(factor)).await;
        Ok(())
    }
}

/// Runs `work` in a transaction with a short `lock_timeout`, and retries while it is blocked.
pub async fn with_lock_retries<T>(
    connection: &mut PgConnection,
    what: &str,
    wait: Duration,
    mut work: impl AsyncFnMut(&mut Transaction<'_, Postgres>) -> std::result::Result<T, sqlx::Error>,
) -> Result<T> {
    let mut tries = LockRetries::new(wait);
    loop {
        let outcome = async {
            let mut transaction = connection.begin().await?;
            tries.limit(&mut transaction).await?;
            let value = work(&mut transaction).await?;
            transaction.commit().await?;
            Ok(value)
        }
        .await;
        match outcome {
            Ok(value) => return Ok(value),
            Err(source) if is_retryable(&source) => tries.pause(what, &source).await?,
            Err(source) => return Err(DatabaseError::new(what, source).into()),
        }
    }
}

/// Returns true for a lock timeout, a deadlock or a serialization failure.
pub fn is_retryable(error: &sqlx::Error) -> bool {
    error
        .as_database_error()
        .and_then(|e| e.code().map(|code| matches!(code.as_ref(), "55P03" | "40P01" | "40001")))
        .unwrap_or(false)
}
