//! The pass over a table that is tiered by rows: advance the cutoff, or restore rows and lower it, move the rows below it in short
//! batches, give their space back if those were most of the table, and enforce retention.
//! `extension/sql/tiering/rows/row_passes.sql` records the progress, so a pass can stop at any point.

use std::time::Instant;

use coldfront_program::progress::Progress;
use sqlx::postgres::types::Oid;

use super::lasting_errors::{Patience, unless_it_keeps_failing};
use super::pacing::Pace;
use super::snapshots::{self, holder};
use super::statements as sql;
use super::tier::{End, Tier};
use super::{expire, first_pass, vacuum};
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
const SHRINK_ROUNDS: i32 = 3;

/// An error stops only the work on its own partition, and never keeps rows past their retention.
pub async fn run(work: &mut Work<'_>, lifecycle: &Lifecycle) -> Result<()> {
    let mut errors = Vec::new();
    match visit_tiers(work, lifecycle, &mut errors).await {
        Err(error) if error.ends_pass() => return Err(error),
        outcome => errors.extend(outcome.err()),
    }
    if lifecycle.reload(&mut work.connection).await?.is_some_and(|now| now.retention_period.is_some()) {
        errors.extend(expire::all_rows(work).await.err());
    }
    Error::of_all(errors)
}

/// Adds the errors of single partitions to `errors`.
async fn visit_tiers(work: &mut Work<'_>, lifecycle: &Lifecycle, errors: &mut Vec<Error>) -> Result<()> {
    let pace = &mut Pace::begin();
    // Pages that VACUUM leaves in the kernel's cache would delay the syncs of a later batch, for which writers wait.
    sqlx::raw_sql("SET backend_flush_after = '1MB'")
        .execute(&mut work.connection)
        .await
        .during("preparing the pass")?;
    let tiers: Vec<(Oid, String, bool)> = sqlx::query_as(sql::ROW_TIERS)
        .bind(&lifecycle.schema)
        .bind(&lifecycle.table)
        .fetch_all(&mut work.connection)
        .await
        .during("looking for due rows")?;
    let mut patience = Patience::default();
    for (id, name, is_partition) in tiers {
        let mut tier = Tier { work, lifecycle, pace, id, name, pass: None, last_statement: String::new() };
        let error = match tier.visit().await {
            Ok(true) => None,
            Ok(false) => break,
            Err(error) if error.ends_pass() || !is_partition => return Err(error),
            Err(error) => Some(error),
        };
        errors
            .extend(error.iter().map(|error| Error::Incomplete(format!("partition {}: {}", tier.name, error.chain()))));
        if !patience.goes_on_after(error.as_ref()) {
            break;
        }
    }
    Ok(())
}

impl Tier<'_, '_> {
    /// Returns false if the pass has to stop early.
    async fn visit(&mut self) -> Result<bool> {
        // With a hot period of zero, a second pass hands the emptied heap over to the drains.
        Ok(self.run().await? && (!self.awaits_handover().await? || self.run().await?))
    }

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
        let (mut has_moved_rows, mut shrunk_at) = (false, 0);
        loop {
            has_moved_rows |= phase == "moving rows";
            let is_complete = match phase.as_str() {
                "moving rows" => match self.move_rows().await {
                    Err(error) if error.lacks_space() && self.may_shrink_early(&mut shrunk_at).await? => {
                        tracing::info!(
                            table = self.name,
                            "shrinking the heap before more rows move: {}",
                            error.chain()
                        );
                        "shrinking the heap".clone_into(&mut phase);
                        continue;
                    }
                    outcome => outcome?,
                },
                "shrinking the heap" => {
                    unless_it_keeps_failing(self, async |tier| tier.shrink().await).await?.unwrap_or(true)
                }
                "rebuilding indexes" => {
                    self.reindex().await?;
                    let indexes = self.cold_indexes(true);
                    self.work.complete_indexes(&indexes).await;
                    true
                }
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

    /// `shrunk_at` is the number of moved rows at which this run last tried that.
    async fn may_shrink_early(&mut self, shrunk_at: &mut i64) -> Result<bool> {
        let (moved,): (Option<i64>,) = self.step("recording the progress", sql::SHRINK_EARLY, *shrunk_at, None).await?;
        Ok(moved.inspect(|moved| *shrunk_at = *moved).is_some())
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
                let limit = self.work.settings.lock_wait;
                snapshots::wait(self.work, what, holder::OF_MOVED_ROWS, settled_by + 1, limit).await?;
                snapshots::spare_unseen_readers(self.work, "lowering the cutoff").await?;
                self.step::<(Option<String>,)>("lowering the cutoff", sql::LOWER_CUTOFF, 0, Some(failpoint::RESTORED))
                    .await?;
            }
        }
        Ok(true)
    }

    async fn move_rows(&mut self) -> Result<bool> {
        let (phase_began, mut limit, mut has_moved) = (Instant::now(), BATCH_ROWS.1, false);
        let (progress, mut shown) = (Progress::start(format!("{}: moving rows", self.name), 100), 0);
        loop {
            let began = Instant::now();
            let (moved, percent, is_done, blocks_others): (i64, i64, bool, bool) =
                self.step("moving rows", sql::MOVE_ROWS, limit, Some(failpoint::MOVING)).await?;
            self.work.count(metrics::ROWS_TOTAL, moved);
            has_moved |= moved > 0;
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
        // The engine indexes the moved rows while the server vacuums the heap.
        let is_indexing = (has_moved || is_many)
            && self.step::<(bool,)>("preparing the indexes", sql::HAS_ROOM_FOR_COLD_INDEXES, 0, None).await?.0
            && (self.cold_indexes(is_many).start(&mut self.work.connection).await || is_many);
        if is_many {
            // This is routine work, for which the queries of a standby must not be canceled.
            let query = "SELECT coldfront._may_truncate($1) AND NOT coldfront._has_standbys()";
            let (truncates,): (bool,) = self.step("preparing the vacuum", query, 0, None).await?;
            let options = format!("ANALYZE, TRUNCATE {truncates}");
            unless_it_keeps_failing(self, async |tier| vacuum::run(tier, &options).await).await?;
        }
        if is_indexing {
            // This also waits for the unique indexes, and adds those that a start with them has left out.
            let indexes = self.cold_indexes(false);
            self.work.complete_indexes(&indexes).await;
        }
        Ok(true)
    }

    /// The old rows lay at the start of the table, and VACUUM returns only the space at its end. The first VACUUM makes room
    /// there, and each further one follows a round of packing.
    async fn shrink(&mut self) -> Result<bool> {
        let what = "shrinking the heap";
        let (is_packing,): (bool,) = self.step(what, "SELECT coldfront._packed_to($1) IS NOT NULL", 0, None).await?;
        if is_packing && !self.pack().await? {
            return Ok(false);
        }
        loop {
            // VACUUM cannot remove the rows that an older snapshot still sees, whether here or on a standby.
            if !self.wait_for_snapshots(what, holder::OF_MOVED_ROWS_ANYWHERE).await? {
                return Ok(false);
            }
            let (truncates,): (bool,) = self.step(what, "SELECT coldfront._may_truncate($1)", 0, None).await?;
            vacuum::run(self, &format!("TRUNCATE {truncates}")).await?;
            let Some((vacuums, _)) = self.end_wait(what).await? else { return Ok(true) };
            let (is_enough,): (bool,) = self.step(what, sql::HAS_SHRUNK_ENOUGH, 0, None).await?;
            if vacuums > SHRINK_ROUNDS || (is_enough && (vacuums > 1 || is_packing)) {
                return Ok(true);
            }
            if !self.pack().await? {
                return Ok(false);
            }
        }
    }

    /// Completes a round of packing. Returns false if the pass has to stop early.
    async fn pack(&mut self) -> Result<bool> {
        loop {
            let began = Instant::now();
            let (has_more, blocks_others): (bool, bool) =
                self.step("shrinking the heap", sql::PACK_ROWS, 0, Some(failpoint::PACKING)).await?;
            if !has_more || !self.rest(began, blocks_others).await? {
                return Ok(!has_more);
            }
        }
    }

    /// The index of the TOAST table stays as it is. A rebuilt one would lack values that a running query of a standby still
    /// needs, and no plan can avoid it.
    async fn reindex(&mut self) -> Result<()> {
        let what = "rebuilding indexes";
        // The former indexes are dropped under an exclusive lock.
        snapshots::spare_unseen_readers(self.work, what).await?;
        self.drop_abandoned_indexes(Some(failpoint::REINDEXING)).await?;
        let (indexes,): (Vec<String>,) = self.step(what, sql::VALID_INDEXES, 0, None).await?;
        let mut has_given_up = false;
        for index in indexes {
            if !self.step_with_text::<(bool,)>(what, sql::HAS_ROOM_TO_REBUILD, Some(&index)).await?.0 {
                let reason = format!("the disk has no room to rebuild index {index}");
                tracing::warn!(table = self.name, "leaving an index as it is, because {reason}");
                self.step_with_text::<(Option<String>,)>("recording an error", sql::SKIP_STEP, Some(&reason)).await?;
                continue;
            }
            let rebuild = async |tier: &mut Tier<'_, '_>| {
                tier.drop_abandoned_indexes(None).await?;
                tier.maintain(format!("REINDEX INDEX CONCURRENTLY {index}")).await
            };
            // A pass counts the errors of only one statement, so two failing indexes would reset each other's count forever.
            if !has_given_up {
                has_given_up = unless_it_keeps_failing(self, rebuild).await?.is_none();
            } else if let Err(error) = rebuild(self).await {
                tracing::warn!(table = self.name, "leaving an index as it is: {}", error.chain());
            }
        }
        self.drop_abandoned_indexes(None).await
    }

    async fn drop_abandoned_indexes(&mut self, point: Option<&'static str>) -> Result<()> {
        let query = "SELECT ARRAY(SELECT coldfront._abandoned_indexes($1))";
        let (abandoned,): (Vec<String>,) = self.step("rebuilding indexes", query, 0, point).await?;
        for index in abandoned {
            self.maintain(format!("DROP INDEX CONCURRENTLY IF EXISTS {index}")).await?;
        }
        Ok(())
    }
}
