//! The pass over a table that is tiered by rows: advance the cutoff, or restore rows and lower it, move the rows below it in short
//! batches, give their space back if those were most of the table, and enforce retention.
//! `extension/sql/tiering/row_passes.sql` records the progress, so a pass can stop at any point.

use std::time::Instant;

use coldfront_program::progress::Progress;
use sqlx::postgres::types::Oid;

use super::pacing::Pace;
use super::statements as sql;
use super::tier::{End, Tier};
use super::{expire, first_pass};
use crate::db::During;
use crate::error::{Error, Result};
use crate::failpoint;
use crate::lifecycle::Lifecycle;
use crate::metrics;
use crate::work::Work;

/// The bounds of the rows to look for in one batch. The server ends a batch early if it takes too long. Each batch
/// becomes a file, and the largest just fits into two row groups.
const BATCH_ROWS: (i64, i64) = (5_000, 490_000);
/// Rows that are inserted or locked meanwhile can keep the last pages in use.
const SHRINK_ROUNDS: usize = 3;

pub async fn run(work: &mut Work<'_>, lifecycle: &Lifecycle) -> Result<()> {
    let outcome = visit_tiers(work, lifecycle).await.map(drop);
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

/// Returns false if the pass has stopped early.
async fn visit_tiers(work: &mut Work<'_>, lifecycle: &Lifecycle) -> Result<bool> {
    let pace = &mut Pace::begin();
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
        let mut tier = Tier { work, lifecycle, pace, id, name, pass: None };
        // With a hot period of zero, a second pass hands the emptied heap over to the drains.
        if !tier.run().await? || (tier.awaits_handover().await? && !tier.run().await?) {
            return Ok(false);
        }
    }
    Ok(true)
}

impl Tier<'_, '_> {
    /// Returns false if the pass has to stop early.
    async fn run(&mut self) -> Result<bool> {
        for _ in 0..=first_pass::RESTARTS_MAX {
            if !first_pass::advance_cutoff(self).await? || !self.restore_rows().await? {
                return Ok(false);
            }
            match self.run_phases().await? {
                End::Finished => return Ok(true),
                End::Outdated if self.lifecycle.reload(&mut self.work.connection).await?.is_some() => {}
                End::Outdated | End::Paused => return Ok(false),
            }
        }
        Err(Error::Incomplete(format!("{} kept being altered during its pass", self.name)))
    }

    async fn run_phases(&mut self) -> Result<End> {
        let mut phase = self.begin().await?;
        let mut has_moved_rows = false;
        loop {
            has_moved_rows |= phase == "moving rows";
            let is_complete = match phase.as_str() {
                "moving rows" => self.move_rows().await?,
                "shrinking the heap" => self.shrink().await?,
                "rebuilding indexes" => self.reindex().await.map(|()| true)?,
                "done" if has_moved_rows => return Ok(End::Finished),
                // The pass was resumed in a later phase, and rows may have become due since it moved any.
                "done" => {
                    phase = self.begin().await?;
                    has_moved_rows = true;
                    continue;
                }
                _ => return Ok(End::Outdated),
            };
            if !is_complete {
                return Ok(End::Paused);
            }
            (phase,) = self.step_with_text("recording the progress", sql::NEXT_ROW_PHASE, Some(&phase)).await?;
        }
    }

    /// Begins or resumes a pass, and returns its phase.
    async fn begin(&mut self) -> Result<String> {
        let phase;
        (self.pass, phase) = self.step("beginning the pass", sql::BEGIN_ROW_PASS, 0, None).await?;
        Ok(phase)
    }

    async fn awaits_handover(&mut self) -> Result<bool> {
        let query = "SELECT coldfront._awaits_handover($1)";
        Ok(self.step::<(bool,)>("recording the progress", query, 0, None).await?.0)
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
            // The engine indexes the moved rows in the background, so that no statement has to wait for that.
            self.step::<(bool,)>("preparing the indexes", sql::PREPARE_INDEXES, 0, None).await?;
            self.maintain(format!("VACUUM (ANALYZE) {}", self.name)).await?;
        }
        Ok(true)
    }

    /// The old rows lay at the start of the table, and VACUUM returns only the space at its end.
    async fn shrink(&mut self) -> Result<bool> {
        let size = "SELECT pg_relation_size($1)";
        if self.step::<(bool,)>("shrinking the heap", "SELECT coldfront._packed_to($1) IS NULL", 0, None).await?.0 {
            self.vacuum_after_snapshots().await?;
        }
        for _ in 0..SHRINK_ROUNDS {
            let (before,): (i64,) = self.step("measuring the table", size, 0, None).await?;
            loop {
                let began = Instant::now();
                let (has_more, blocks_others): (bool, bool) =
                    self.step("shrinking the heap", sql::PACK_ROWS, 0, Some(failpoint::PACKING)).await?;
                if !has_more {
                    break;
                }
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
        self.wait_for_present_snapshots("shrinking the heap").await?;
        self.maintain(format!("VACUUM {}", self.name)).await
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
}
