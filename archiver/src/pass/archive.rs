//! Archives one range: capture, purge, export, replay, verify, cut over and drop. Nothing is visible before the
//! cutover, so a failed attempt is retried by removing its rows and starting again.

use coldfront_program::indexes::Indexes;
use coldfront_program::progress::Progress;
use std::time::Instant;

use super::replay::{replay, verify};
use super::statements as sql;
use super::{cutover, export, owner, snapshots};
use crate::db::{During, with_lock_retries};
use crate::error::{Error, Result};
use crate::failpoint;
use crate::lifecycle::Lifecycle;
use crate::metrics;
use crate::work::Work;

/// The maximum number of exports of a range, if concurrent changes keep outdating them.
const EXPORTS_MAX: usize = 3;
/// Verification starts once a replay applies no more than this many changes.
const SHORT_TAIL: i64 = 1_000;
/// The maximum number of replays before verification, regardless of the backlog.
const REPLAYS_MAX: usize = 8;

/// The number of steps in the progress bar.
const STEPS: u64 = 7;

/// The result of archiving a range.
pub struct Archived {
    pub partitions: usize,
    /// Why its detached partitions were kept, if they were.
    pub kept: Option<String>,
}

/// Archives up to `upper`. Returns `None` if the lifecycle was removed or disabled meanwhile.
pub async fn range(work: &mut Work<'_>, lifecycle: &Lifecycle, upper: &str) -> Result<Option<Archived>> {
    let progress = Progress::start(format!("{} up to {upper}", work.table), STEPS);
    let mut tries = 0;
    let attempt = loop {
        tries += 1;
        let outcome = match prepare(work, upper, &progress).await {
            Ok(attempt) => cutover::run(work, attempt, &progress).await.map(|()| attempt),
            Err(error) => Err(error),
        };
        let error = match outcome {
            Ok(attempt) => break attempt,
            Err(error) => error,
        };
        // Removing or disabling the lifecycle abandons the attempt, so any error is expected then.
        if matches!(lifecycle.reload(&mut work.connection).await, Ok(None)) {
            tracing::debug!(table = %work.table, upper, "stopped: {}", error.chain());
            return Ok(None);
        }
        if tries == EXPORTS_MAX || !may_repeat(&error) {
            return Err(error);
        }
        tracing::warn!(table = %work.table, upper, "exporting again: {}", error.chain());
    };
    failpoint::reach(failpoint::CUT_OVER).await;
    progress.step("dropping");
    let (partitions, kept) = match drop_detached(work, attempt).await {
        Ok(dropped) => (dropped.len(), None),
        Err(error) => (0, Some(error.chain())),
    };
    complete_indexes(work).await;
    Ok(Some(Archived { partitions, kept }))
}

async fn complete_indexes(work: &mut Work<'_>) {
    let indexes = Indexes::of(&work.table.schema, &work.table.name);
    work.complete_indexes(&indexes).await;
}

/// Returns true if a concurrent change has outdated the attempt or the engine was lost. A lock timeout does not justify a
/// new export. A failed verification ends the pass, so that it is recorded. See `coldfront._raise_unverified()`.
fn may_repeat(error: &Error) -> bool {
    let Error::Database(error) = error else { return false };
    let is_unverified = error.cause().as_database_error().and_then(|it| it.constraint()) == Some("verification");
    let state = error.sqlstate();
    // A replay holds no lock on the table, so it can meet a changed column before it notices the change.
    let has_other_columns = matches!(state.as_deref(), Some("42703" | "42804"));
    has_other_columns || (!is_unverified && matches!(state.as_deref(), Some("XX001" | "40001" | "40P01" | "58000")))
}

/// Runs all steps before the cutover, and returns the ID of the verified attempt.
async fn prepare(work: &mut Work<'_>, upper: &str, progress: &Progress) -> Result<i64> {
    progress.step("capturing changes");
    let attempt = open(work, upper).await?;
    failpoint::reach(failpoint::OPENED).await;
    watch(work, attempt).await?;
    failpoint::reach(failpoint::WATCHED).await;
    progress.step("clearing the range");
    purge(work, attempt).await?;
    failpoint::reach(failpoint::PURGED).await;
    progress.step("exporting");
    export(work, attempt).await?;
    failpoint::reach(failpoint::EXPORTED).await;
    // The partitions still serve all statements, and their statistics still show which indexes those use.
    complete_indexes(work).await;
    progress.step("replaying changes");
    for _ in 0..REPLAYS_MAX {
        if replay(work, attempt).await? <= SHORT_TAIL {
            break;
        }
    }
    failpoint::reach(failpoint::REPLAYED).await;
    progress.step("verifying");
    verify(work, attempt).await?;
    failpoint::reach(failpoint::VERIFIED).await;
    Ok(attempt)
}

async fn open(work: &mut Work<'_>, upper: &str) -> Result<i64> {
    let (schema, name) = (work.table.schema.clone(), work.table.name.clone());
    with_lock_retries(&mut work.connection, "starting an archive attempt", work.settings.lock_wait, async |t| {
        let query = sqlx::query_scalar(sql::OPEN_ATTEMPT).bind(&schema).bind(&name).bind(upper);
        let attempt: i64 = query.fetch_one(&mut **t).await?;
        sqlx::query(sql::REQUIRE_SPACE).bind(attempt).execute(&mut **t).await.map(|_| attempt)
    })
    .await
}

async fn watch(work: &mut Work<'_>, attempt: i64) -> Result<()> {
    let began = Instant::now();
    let leaves: Vec<(sqlx::postgres::types::Oid, i64)> =
        sqlx::query_as(sql::LEAVES).bind(attempt).fetch_all(&mut work.connection).await.during("listing partitions")?;
    for (leaf, _) in &leaves {
        with_lock_retries(&mut work.connection, "capturing changes", work.settings.lock_wait, async |t| {
            sqlx::query(sql::WATCH).bind(attempt).bind(*leaf).execute(&mut **t).await
        })
        .await?;
    }
    work.count(metrics::BYTES_TOTAL, leaves.iter().map(|(_, bytes)| bytes).sum());
    work.record_phase("watch", began);
    Ok(())
}

async fn purge(work: &mut Work<'_>, attempt: i64) -> Result<()> {
    let began = Instant::now();
    let what = "removing the rows of an earlier attempt from Iceberg";
    let removed: i64 =
        sqlx::query_scalar(sql::PURGE).bind(attempt).fetch_one(&mut work.connection).await.during(what)?;
    if removed > 0 {
        tracing::info!(table = %work.table, rows = removed, "removed what an earlier attempt left in Iceberg");
    }
    work.record_phase("purge", began);
    Ok(())
}

async fn export(work: &mut Work<'_>, attempt: i64) -> Result<()> {
    let began = Instant::now();
    let rows = export::run(work, attempt).await?;
    // Statements on hot rows would otherwise have to ask the lake during the verification.
    cutover::note_snapshot(&mut work.connection, attempt).await?;
    work.count(metrics::ROWS_TOTAL, rows);
    work.record_phase("export", began);
    tracing::info!(table = %work.table, rows, seconds = began.elapsed().as_secs_f64(), "exported");
    Ok(())
}

/// Drops the partitions of an archived range. The connection must see the committed cutover.
async fn drop_detached(work: &mut Work<'_>, attempt: i64) -> Result<Vec<String>> {
    let began = Instant::now();
    owner::check(&mut work.connection, &work.table).await?;
    let dropped: Vec<String> =
        with_lock_retries(&mut work.connection, "dropping archived partitions", work.settings.lock_wait, async |t| {
            let dropped = sqlx::query_scalar(sql::DROP_PARTITIONS).bind(attempt).fetch_one(&mut **t).await?;
            failpoint::reach(failpoint::DROPPING).await;
            Ok(dropped)
        })
        .await?;
    failpoint::reach(failpoint::DROPPED).await;
    for partition in &dropped {
        tracing::info!(table = %work.table, partition, "archived and dropped");
    }
    work.record_phase("drop", began);
    Ok(dropped)
}

/// Drops partitions that earlier runs cut over but did not drop, and change captures restored from a dump. Returns the
/// errors for those that remain.
pub async fn finish_earlier(work: &mut Work<'_>) -> Result<Vec<String>> {
    let what = "removing orphaned change captures";
    let strays = with_lock_retries(&mut work.connection, what, work.settings.lock_wait, async |t| {
        sqlx::query(sql::DROP_STRAY_CAPTURES).execute(&mut **t).await
    })
    .await;
    let mut kept: Vec<String> = strays.err().iter().map(Error::chain).collect();
    let attempts: Vec<i64> = sqlx::query_scalar(
        "SELECT attempt_id FROM coldfront.archive_attempt \
         WHERE schema_name = $1 AND table_name = $2 AND phase = 'cut_over' ORDER BY 1",
    )
    .bind(&work.table.schema)
    .bind(&work.table.name)
    .fetch_all(&mut work.connection)
    .await
    .during("looking for unfinished attempts")?;
    for attempt in attempts {
        snapshots::spare_unseen_readers(work, "dropping archived partitions").await?;
        if let Err(error) = drop_detached(work, attempt).await {
            kept.push(error.chain());
        }
    }
    Ok(kept)
}
