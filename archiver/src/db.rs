//! Database connections, and lock retries with short timeouts so that other sessions never queue for long.

use std::time::{Duration, Instant};

use sqlx::postgres::types::Oid;
use sqlx::postgres::{PgConnection, Postgres};
use sqlx::{Connection, Transaction};

pub use coldfront_program::database::During;
use coldfront_program::database::{self, DatabaseError};

use crate::error::{Error, Result};
use crate::settings::Settings;

/// The initial and the maximum delay between lock attempts.
const PAUSE: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The initial lock timeout, which bounds how long others queue behind our request. It doubles every few attempts, in
/// case longer statements are always running.
const LOCK_TIMEOUT: Duration = Duration::from_millis(100);
/// This is below PostgreSQL's `deadlock_timeout`, so the archiver backs off before a user's statement can fail.
const LOCK_TIMEOUT_MAX: Duration = Duration::from_millis(800);
/// The limit for a transaction's first lock. No other lock is held then, so there can be no deadlock.
const FIRST_LOCK_TIMEOUT_MAX: Duration = Duration::from_secs(5);
const TRIES_BEFORE_DOUBLING: u32 = 3;

pub async fn connect(settings: &Settings) -> Result<PgConnection> {
    Ok(database::open(&settings.connection, settings.lock_wait).await?)
}

/// The locks that an operation waits for.
pub enum Queue {
    /// Several locks, one after the other.
    Locks,
    /// A table's lock, behind all users of the table or its partitions, and then further locks with a short timeout.
    Table { schema: String, table: String },
    /// A partition's lock, behind its writers.
    Partition(Oid),
}

/// The retry state for a lock: the timeout of the next attempt and the delay after it.
pub struct LockRetries {
    queue: Queue,
    began: Instant,
    wait: Duration,
    failed: u32,
    pause: Duration,
}

impl LockRetries {
    /// Allows retries for the duration `wait`.
    pub fn new(queue: Queue, wait: Duration) -> Self {
        Self { queue, began: Instant::now(), wait, failed: 0, pause: PAUSE }
    }

    fn timeout(&self) -> Duration {
        let longest = match self.queue {
            Queue::Locks => LOCK_TIMEOUT_MAX,
            Queue::Table { .. } | Queue::Partition(_) => FIRST_LOCK_TIMEOUT_MAX,
        };
        (LOCK_TIMEOUT * 2_u32.saturating_pow(self.failed / TRIES_BEFORE_DOUBLING)).min(longest)
    }

    /// Describes a transaction that has held the table for longer than the next attempt would wait. It will probably
    /// hold it for as long again, so the attempt would only block other sessions.
    pub async fn long_blocker(
        &self,
        connection: &mut PgConnection,
    ) -> std::result::Result<Option<String>, sqlx::Error> {
        let query = match &self.queue {
            Queue::Locks => return Ok(None),
            Queue::Table { schema, table } => {
                let sql = "SELECT h.pid, h.seconds FROM coldfront._relations_of($1, $2) AS r, coldfront._longest_holder(r, true) AS h";
                sqlx::query_as(sql).bind(schema).bind(table)
            }
            Queue::Partition(partition) => {
                let sql = "SELECT pid, seconds FROM coldfront._longest_holder(ARRAY[$1], false)";
                sqlx::query_as(sql).bind(partition)
            }
        };
        let holder: Option<(Option<i32>, Option<f64>)> = query.fetch_optional(connection).await?;
        let Some((pid, Some(seconds))) = holder else { return Ok(None) };
        Ok((seconds > self.timeout().as_secs_f64()).then(|| match pid {
            Some(pid) => format!("the transaction of process {pid} has used it for {seconds:.0} s"),
            None => "a prepared transaction uses it (pg_prepared_xacts)".to_owned(),
        }))
    }

    /// Sets `lock_timeout` for the next attempt's transaction.
    pub async fn limit(&self, transaction: &mut PgConnection) -> std::result::Result<(), sqlx::Error> {
        sqlx::query("SELECT set_config('lock_timeout', $1, true)")
            .bind(format!("{}ms", self.timeout().as_millis()))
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
        self.pause_for((self.timeout() / 2).min(PAUSE_MAX), what, why).await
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
    queue: Queue,
    wait: Duration,
    mut work: impl AsyncFnMut(&mut Transaction<'_, Postgres>) -> std::result::Result<T, sqlx::Error>,
) -> Result<T> {
    let mut tries = LockRetries::new(queue, wait);
    loop {
        if let Some(why) = tries.long_blocker(connection).await.during(what)? {
            tries.skip(what, why).await?;
            continue;
        }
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
