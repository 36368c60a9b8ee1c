//! The pass over a table that is tiered by rows: advance the cutoff, or restore rows and lower it, move the rows below it in short
//! batches, give their space back if those were most of the table, and enforce retention.
//! `extension/sql/tiering/row_passes.sql` records the progress, so a pass can stop at any point.

use std::time::{Duration, Instant};

use coldfront_program::progress::Progress;
use sqlx::postgres::types::Oid;
use sqlx::{AssertSqlSafe, Postgres};

use super::expire;
use super::statements as sql;
use crate::db::{During, LockRetries, with_lock_retries};
use crate::error::{Error, Result};
use crate::failpoint;
use crate::lifecycle::Lifecycle;
use crate::metrics;
use crate::work::Work;

/// The bounds of the rows to look for in one batch. The server ends a batch early if it takes too long. Each batch
/// becomes a file, and the largest just fits into two row groups.
const BATCH_ROWS: (i64, i64) = (5_000, 490_000);
/// An automatic pass then lets the compactor and the other databases have their turn.
const AUTOMATIC_TIME: Duration = Duration::from_secs(600);
/// Rows that are inserted or locked meanwhile can keep the last pages in use.
const SHRINK_ROUNDS: usize = 3;

/// The table or one of its partitions.
struct Tier<'a, 'w> {
    work: &'a mut Work<'w>,
    lifecycle: &'a Lifecycle,
    began: Instant,
    id: Oid,
    /// The name as the server has quoted it.
    name: String,
}

pub async fn run(work: &mut Work<'_>, lifecycle: &Lifecycle) -> Result<()> {
    let outcome = visit_tiers(work, lifecycle).await;
    // A long transaction, or another program's row that violates a key, can stop the other steps in every pass. Neither
    // may keep rows past their retention.
    let is_violation = |error: &Error| error.sqlstate().is_some_and(|state| state.starts_with("23"));
    if outcome.as_ref().err().is_none_or(|error| matches!(error, Error::Busy { .. }) || is_violation(error))
        && lifecycle.reload(&mut work.connection).await?.is_some_and(|now| now.retention_period.is_some())
    {
        expire::all_rows(work).await?;
    }
    outcome
}

async fn visit_tiers(work: &mut Work<'_>, lifecycle: &Lifecycle) -> Result<()> {
    let began = Instant::now();
    // Pages that VACUUM leaves in the kernel's cache would delay the syncs of a later batch, for which writers wait.
    sqlx::raw_sql("SET backend_flush_after = '1MB'")
        .execute(&mut work.connection)
        .await
        .during("preparing the pass")?;
    let tiers: Vec<(Oid, String)> = sqlx::query_as(sql::ROW_TIERS)
        .bind(&lifecycle.schema)
        .bind(&lifecycle.table)
        .fetch_all(&mut work.connection)
        .await
        .during("looking for due rows")?;
    for (id, name) in tiers {
        if !(Tier { work, lifecycle, began, id, name }).run().await? {
            break;
        }
    }
    Ok(())
}

impl Tier<'_, '_> {
    /// Returns false if the pass has to stop early.
    async fn run(&mut self) -> Result<bool> {
        self.step::<(Option<String>,)>("advancing the cutoff", sql::ADVANCE_CUTOFF, 0, Some(failpoint::ADVANCING))
            .await?;
        if !self.restore_rows().await? {
            return Ok(false);
        }
        let (mut phase,): (String,) = self.step("beginning the pass", sql::BEGIN_ROW_PASS, 0, None).await?;
        loop {
            let is_complete = match phase.as_str() {
                "moving rows" => self.move_rows().await?,
                "shrinking the heap" => self.shrink().await?,
                "rebuilding indexes" => self.reindex().await.map(|()| true)?,
                _ => return Ok(true),
            };
            if !is_complete {
                return Ok(false);
            }
            (phase,) = self.step("recording the progress", sql::NEXT_ROW_PHASE, 0, None).await?;
        }
    }

    /// Runs a query on the table and a number in a transaction of its own, which gives way to other sessions.
    async fn step<T>(&mut self, what: &str, query: &'static str, number: i64, point: Option<&'static str>) -> Result<T>
    where
        T: for<'r> sqlx::FromRow<'r, <Postgres as sqlx::Database>::Row> + Send + Unpin,
    {
        let (id, wait) = (self.id, self.work.settings.lock_wait);
        with_lock_retries(&mut self.work.connection, what, wait, async |transaction| {
            let row = sqlx::query_as(query).bind(id).bind(number).fetch_one(&mut **transaction).await?;
            if let Some(point) = point {
                failpoint::reach(point).await;
            }
            Ok(row)
        })
        .await
    }

    /// Leaves the writers that a step has blocked as much time as the step took. Returns whether the pass may continue.
    async fn rest(&mut self, began: Instant, blocks_others: bool) -> Result<bool> {
        if blocks_others {
            tokio::time::sleep(began.elapsed().min(Duration::from_secs(2))).await;
        }
        let has_time = !self.work.settings.is_automatic || self.began.elapsed() < AUTOMATIC_TIME;
        Ok(has_time && self.lifecycle.reload(&mut self.work.connection).await?.is_some())
    }

    /// Brings back the cold rows that a longer hot period covers, until the cutoff could be lowered.
    async fn restore_rows(&mut self) -> Result<bool> {
        let what = "restoring rows";
        while self.step::<(bool,)>(what, sql::HAS_ROWS_TO_RESTORE, 0, None).await?.0 {
            let began = Instant::now();
            let (settled_by, blocks_others): (Option<i64>, Option<bool>) =
                self.step(what, sql::RESTORE_ROWS, 0, Some(failpoint::RESTORING)).await?;
            if !self.rest(began, blocks_others == Some(true)).await? {
                return Ok(false);
            }
            if let Some(settled_by) = settled_by {
                self.wait_for_snapshots(what, settled_by + 1).await?;
                self.step::<(Option<String>,)>("lowering the cutoff", sql::LOWER_CUTOFF, 0, Some(failpoint::RESTORED))
                    .await?;
            }
        }
        Ok(true)
    }

    async fn move_rows(&mut self) -> Result<bool> {
        let (phase_began, mut limit) = (Instant::now(), BATCH_ROWS.1);
        let (progress, mut shown) = (Progress::start(format!("{}: moving rows", self.name), 100), 0);
        loop {
            let began = Instant::now();
            let (moved, percent, is_done, blocks_others): (i64, i64, bool, bool) =
                self.step("moving rows", sql::MOVE_ROWS, limit, Some(failpoint::MOVING)).await?;
            self.work.count(metrics::ROWS_TOTAL, moved);
            progress.advance(percent.abs_diff(std::mem::replace(&mut shown, percent)));
            if is_done {
                break;
            }
            if !self.rest(began, blocks_others).await? {
                return Ok(false);
            }
            if moved > 0 {
                limit = (moved * if blocks_others { 2 } else { 4 }).clamp(BATCH_ROWS.0, BATCH_ROWS.1);
            }
        }
        self.work.record_phase("export", phase_began);
        let (is_many,) = self.step("recording the progress", "SELECT coldfront._has_moved_many($1)", 0, None).await?;
        if is_many {
            self.maintain(format!("VACUUM (ANALYZE) {}", self.name)).await?;
        }
        Ok(true)
    }

    /// The old rows lay at the start of the table, and VACUUM returns only the space at its end.
    async fn shrink(&mut self) -> Result<bool> {
        let size = "SELECT pg_relation_size($1)";
        self.vacuum_after_snapshots().await?;
        for _ in 0..SHRINK_ROUNDS {
            let (before,): (i64,) = self.step("measuring the table", size, 0, None).await?;
            let mut next = Some(i64::MAX);
            while let Some(end) = next {
                let began = Instant::now();
                let blocks_others;
                (next, blocks_others) =
                    self.step("shrinking the heap", sql::PACK_ROWS, end, Some(failpoint::PACKING)).await?;
                if !self.rest(began, blocks_others).await? {
                    return Ok(false);
                }
            }
            self.vacuum_after_snapshots().await?;
            let (after,): (i64,) = self.step("measuring the table", size, 0, None).await?;
            if after <= before / 2 {
                break;
            }
        }
        Ok(true)
    }

    /// VACUUM cannot remove the rows that an older snapshot still sees.
    async fn vacuum_after_snapshots(&mut self) -> Result<()> {
        let (what, now) = ("shrinking the heap", "SELECT pg_snapshot_xmax(pg_current_snapshot())::text::bigint");
        let (horizon,): (i64,) = self.step(what, now, 0, None).await?;
        self.wait_for_snapshots(what, horizon).await?;
        self.maintain(format!("VACUUM {}", self.name)).await
    }

    async fn wait_for_snapshots(&mut self, what: &str, horizon: i64) -> Result<()> {
        let mut tries = LockRetries::new(self.work.settings.lock_wait);
        while let (Some::<i32>(pid),) =
            self.step(what, "SELECT coldfront._holder_of_old_rows($2)", horizon, None).await?
        {
            tries.skip(what, format!("the transaction of process {pid} still needs the rows that were moved")).await?;
        }
        Ok(())
    }

    async fn reindex(&mut self) -> Result<()> {
        let query = "SELECT ARRAY(SELECT coldfront._abandoned_indexes($1))";
        let (abandoned,): (Vec<String>,) =
            self.step("rebuilding indexes", query, 0, Some(failpoint::REINDEXING)).await?;
        for index in abandoned {
            self.maintain(format!("DROP INDEX CONCURRENTLY IF EXISTS {index}")).await?;
        }
        self.maintain(format!("REINDEX TABLE CONCURRENTLY {}", self.name)).await
    }

    /// Runs a statement that blocks no reader or writer, and cannot be part of a transaction.
    async fn maintain(&mut self, statement: String) -> Result<()> {
        sqlx::raw_sql(AssertSqlSafe(statement.as_str()))
            .execute(&mut self.work.connection)
            .await
            .during(&*statement)?;
        Ok(())
    }
}
