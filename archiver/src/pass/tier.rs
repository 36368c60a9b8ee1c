//! The steps of a pass over one table or partition that is tiered by rows.

use std::time::{Duration, Instant};

use coldfront_program::indexes::Indexes;
use sqlx::postgres::types::Oid;
use sqlx::{AssertSqlSafe, Postgres};

use super::pacing::Pace;
use super::{snapshots, statements as sql};
use crate::db::{During, with_lock_retries};
use crate::error::{Error, Result};
use crate::failpoint;
use crate::lifecycle::Lifecycle;
use crate::work::Work;

pub enum End {
    Finished,
    Paused,
    /// The table was altered or tiered anew, so it needs another pass.
    Outdated,
}

pub struct Tier<'a, 'w> {
    pub work: &'a mut Work<'w>,
    pub lifecycle: &'a Lifecycle,
    pub pace: &'a mut Pace,
    pub id: Oid,
    /// The name as the server has quoted it.
    pub name: String,
    /// The number of the pass to which the steps belong. The server ignores a step of any other pass.
    pub pass: Option<i64>,
    /// The errors of a pass are counted for each statement.
    pub last_statement: String,
}

impl Tier<'_, '_> {
    /// Runs a query in a transaction of its own, which gives way to other sessions. Its parameters are the table, the number
    /// and the pass.
    pub async fn step<T>(
        &mut self,
        what: &str,
        query: &'static str,
        number: i64,
        point: Option<&'static str>,
    ) -> Result<T>
    where
        T: for<'r> sqlx::FromRow<'r, <Postgres as sqlx::Database>::Row> + Send + Unpin,
    {
        self.run_step(what, query, (number, None), point).await
    }

    /// Like [`Self::step`], for a query whose fourth parameter is a text.
    pub async fn step_with_text<T>(&mut self, what: &str, query: &'static str, text: Option<&str>) -> Result<T>
    where
        T: for<'r> sqlx::FromRow<'r, <Postgres as sqlx::Database>::Row> + Send + Unpin,
    {
        self.run_step(what, query, (0, text), None).await
    }

    async fn run_step<T>(
        &mut self,
        what: &str,
        query: &'static str,
        (number, text): (i64, Option<&str>),
        point: Option<&'static str>,
    ) -> Result<T>
    where
        T: for<'r> sqlx::FromRow<'r, <Postgres as sqlx::Database>::Row> + Send + Unpin,
    {
        query.clone_into(&mut self.last_statement);
        let (id, pass, wait) = (self.id, self.pass, self.work.settings.lock_wait);
        with_lock_retries(&mut self.work.connection, what, wait, async |transaction| {
            let query = sqlx::query_as(query).bind(id).bind(number).bind(pass).bind(text);
            let row = query.fetch_one(&mut **transaction).await?;
            if let Some(point) = point {
                failpoint::reach(point).await;
            }
            Ok(row)
        })
        .await
    }

    pub fn cold_indexes(&self, with_keys: bool) -> Indexes {
        Indexes { table: self.name.clone(), with_keys }
    }

    /// Leaves the writers that a step has blocked as much time as the step took. Returns whether the pass may continue.
    pub async fn rest(&mut self, began: Instant, blocks_others: bool) -> Result<bool> {
        let took = began.elapsed();
        if blocks_others {
            tokio::time::sleep(took.min(Duration::from_secs(2))).await;
        }
        Ok(self.pace.allows_more(self.work, took).await?
            && self.lifecycle.reload(&mut self.work.connection).await?.is_some())
    }

    /// Waits for the snapshots that `holder` finds, from among those that existed when the wait began. That may have been in
    /// an earlier run. Returns false if the pass has to stop early, and goes on waiting in its next turn.
    pub async fn wait_for_snapshots(&mut self, what: &str, holder: &'static str) -> Result<bool> {
        let (Some::<i64>(horizon), Some::<f64>(waited_s)) = self.step(what, sql::BEGIN_WAIT, 0, None).await? else {
            return Ok(true);
        };
        let settings = self.work.settings;
        let is_patient = settings.is_automatic && waited_s < snapshots::AUTOMATIC_PATIENCE.as_secs_f64();
        match snapshots::wait(self.work, what, holder, horizon, settings.lock_wait).await {
            Err(Error::Held { .. }) if is_patient => Ok(false),
            outcome => outcome.map(|()| true),
        }
    }

    /// Returns how many waits the pass has ended, and the seconds that this one took, unless the pass has been replaced.
    pub async fn end_wait(&mut self, what: &str) -> Result<Option<(i32, f64)>> {
        let (count, waited_s): (Option<i32>, Option<f64>) = self.step(what, sql::END_WAIT, 0, None).await?;
        Ok(count.zip(waited_s))
    }

    /// Runs a statement that blocks no reader or writer, and cannot be part of a transaction. It cannot be interrupted either,
    /// so the steps after it get a turn of their own.
    pub async fn maintain(&mut self, statement: String) -> Result<()> {
        self.last_statement.clone_from(&statement);
        sqlx::raw_sql(AssertSqlSafe(statement.as_str()))
            .execute(&mut self.work.connection)
            .await
            .during(&*statement)?;
        self.pace.renew();
        Ok(())
    }
}
