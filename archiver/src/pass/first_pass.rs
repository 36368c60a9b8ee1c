//! Drives the first pass over a large table, which writes a new heap. `extension/sql/tiering/rows/first_pass_steps.sql`
//! has its steps.

use std::time::{Duration, Instant};

use coldfront_program::progress::Progress;

use super::lasting_errors::{Tried, persevere};
use super::snapshots::{self, holder};
use super::statements as sql;
use super::tier::{End, Tier};
use crate::db::LockRetries;
use crate::error::{Error, Result};
use crate::failpoint;
use crate::metrics;

/// A pass begins again at most this often in one run, after DDL or after its copies have proved wrong.
pub const RESTARTS_MAX: usize = 2;
const INDEX_POLL_INTERVAL: Duration = Duration::from_millis(500);
const SNAPSHOT_WAITS_MAX: i32 = 3;
const SHORT_WAIT_S: f64 = 2.0;
/// The errors that the copies can cause: a mismatch, a value that the new heap or an index rejects, and a user's function
/// that fails for a row which has been deleted since.
const COPY_ERRORS: [&str; 8] = [MISMATCH, "22", "23", "2F", "38", "39", "54", "P0"];
const MISMATCH: &str = "XX001";
/// This returns a row even if DDL has just discarded the pass.
const PROGRESS: &str = "SELECT coalesce(max(rows_moved), 0), least(100, max(100 * next_block / greatest(blocks, 1))) \
                        FROM coldfront.row_pass WHERE pass_id = $3";

/// Advances the cutoff, which takes a whole first pass for some tables. Returns false if the pass has to stop early.
pub async fn advance_cutoff(tier: &mut Tier<'_, '_>) -> Result<bool> {
    let what = "advancing the cutoff";
    for restarts in 0.. {
        if tier.step::<(bool,)>(what, sql::ADVANCE_EXCLUDES_READERS, 0, None).await?.0 {
            snapshots::spare_unseen_readers(tier.work, what).await?;
        }
        tier.step::<(Option<String>,)>(what, sql::ADVANCE_CUTOFF, 0, Some(failpoint::ADVANCING)).await?;
        (tier.pass,) = tier.step("beginning the pass", sql::FIRST_PASS_ID, 0, None).await?;
        if tier.pass.is_none() {
            break;
        }
        // After an error of the copies, the whole pass begins again instead of its last step.
        let attempt = async |tier: &mut Tier<'_, '_>| match run(tier).await {
            Err(error) if !is_from_copies(&error) => Err(error),
            outcome => Ok(outcome),
        };
        let outcome = match persevere(tier, attempt).await? {
            Tried::Done(outcome) => outcome,
            Tried::GivenUp(error) => return give_up(tier, error).await.map(|()| true),
        };
        let state = outcome.as_ref().err().and_then(Error::sqlstate);
        if outcome.is_err() {
            let mismatch = outcome.as_ref().err().filter(|_| state.as_deref() == Some(MISMATCH));
            let mismatch = mismatch.map(Error::chain);
            tier.step_with_text::<(Option<String>,)>("recording an error", sql::FAIL_FIRST_PASS, mismatch.as_deref())
                .await?;
        }
        match outcome {
            Ok(End::Finished) => {
                tier.step::<(Option<String>,)>("dropping the former files", sql::DROP_FORMER_FILES, 0, None).await?;
                break;
            }
            Ok(End::Paused) => return Ok(false),
            Ok(End::Outdated) if tier.lifecycle.reload(&mut tier.work.connection).await?.is_none() => return Ok(false),
            Ok(End::Outdated) if restarts >= RESTARTS_MAX => {
                return Err(Error::Incomplete(format!("{} kept being altered during its first pass", tier.name)));
            }
            Ok(End::Outdated) => {
                tracing::info!(table = tier.name, "beginning the first pass again after a change of the table")
            }
            Err(error) if restarts < RESTARTS_MAX => {
                tracing::warn!(table = tier.name, "beginning the first pass again: {}", error.chain())
            }
            Err(error) => return Err(error),
        }
    }
    Ok(true)
}

fn is_from_copies(error: &Error) -> bool {
    error.sqlstate().is_some_and(|state| COPY_ERRORS.iter().any(|start| state.starts_with(start)))
}

/// Lets an ordinary pass take over, which needs neither a second heap nor new indexes.
async fn give_up(tier: &mut Tier<'_, '_>, error: Error) -> Result<()> {
    let (what, cause) = ("giving up the first pass", error.chain());
    snapshots::spare_unseen_readers(tier.work, what).await?;
    tier.step_with_text::<(Option<String>,)>(what, sql::GIVE_UP_FIRST_PASS, Some(&cause)).await.map_err(|_| error)?;
    tracing::warn!(table = tier.name, "moving the rows one by one, because the first pass keeps failing: {cause}");
    Ok(())
}

async fn run(tier: &mut Tier<'_, '_>) -> Result<End> {
    let (what, phase_began) = ("copying the table", Instant::now());
    let (progress, mut shown) = (Progress::start(format!("{}: copying rows", tier.name), 100), 0);
    let (mut has_waited, mut tries) = (false, None);
    loop {
        let began = Instant::now();
        let (phase, blocks_others): (String, bool) =
            tier.step(what, sql::FIRST_PASS_STEP, 0, Some(failpoint::COPYING)).await?;
        if phase == "outdated" {
            return Ok(End::Outdated);
        }
        let (rows, percent): (i64, i64) = tier.step(what, PROGRESS, 0, None).await?;
        progress.advance(percent.abs_diff(std::mem::replace(&mut shown, percent)));
        // The engine indexes the cold rows while the server builds the indexes of the new heap.
        let is_indexing = phase != "copying rows" && tier.cold_indexes(true).start(&mut tier.work.connection).await;
        match phase.as_str() {
            // This wait has no limit. The old heap serves all statements meanwhile, and the new one would leave them to scan.
            "ready" if is_indexing => tokio::time::sleep(INDEX_POLL_INTERVAL).await,
            // A snapshot that is older than the new heap cannot read the table, so the long ones may end first. Others
            // have grown old during a long wait, which is therefore repeated.
            "ready" if !has_waited => {
                // Computed keys that nothing is known to need get only a limited time.
                let indexes = tier.cold_indexes(false);
                tier.work.complete_indexes(&indexes).await;
                let what = "replacing the heap";
                snapshots::spare_unseen_readers(tier.work, what).await?;
                if !tier.wait_for_snapshots(what, holder::OF_FORMER_HEAP).await? {
                    return Ok(End::Paused);
                }
                let is_enough = |(count, waited_s)| count >= SNAPSHOT_WAITS_MAX || waited_s < SHORT_WAIT_S;
                has_waited = tier.end_wait(what).await?.is_none_or(is_enough);
                continue;
            }
            "ready" => {
                let what = "replacing the heap";
                match tier
                    .step::<(String,)>(what, sql::FINISH_FIRST_PASS, 0, Some(failpoint::REPLACING))
                    .await?
                    .0
                    .as_str()
                {
                    "moving rows" => {
                        tier.work.count(metrics::ROWS_TOTAL, rows);
                        tier.work.record_phase("export", phase_began);
                        return Ok(End::Finished);
                    }
                    "outdated" => return Ok(End::Outdated),
                    _ => {
                        let tries = tries.get_or_insert_with(|| LockRetries::new(tier.work.settings.lock_wait));
                        tries.skip(what, "the table changes faster than the pass can follow".to_owned()).await?;
                    }
                }
            }
            _ => {}
        }
        // After a pause, the server may lack the WAL that keeps the verification valid, which would then never end.
        if matches!(phase.as_str(), "verifying rows" | "ready") {
            tier.pace.renew();
        }
        if !tier.rest(began, blocks_others).await? {
            return Ok(End::Paused);
        }
    }
}
