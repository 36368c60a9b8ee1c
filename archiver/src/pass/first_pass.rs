//! Drives the first pass over a large table, which writes a new heap. `extension/sql/tiering/first_pass_steps.sql` has its steps.

use std::time::{Duration, Instant};

use coldfront_program::progress::Progress;

use super::statements as sql;
use super::tier::{End, Tier};
use crate::db::LockRetries;
use crate::error::{Error, Result};
use crate::failpoint;
use crate::metrics;

/// A pass begins again at most this often in one run, after DDL or after its copies have proved wrong.
pub const RESTARTS_MAX: usize = 2;
const INDEX_POLL_INTERVAL: Duration = Duration::from_millis(500);
const SNAPSHOT_WAITS_MAX: usize = 3;
const SHORT_WAIT: Duration = Duration::from_secs(2);
/// The errors that the copies can cause: a mismatch, a value that the new heap or an index rejects, and a user's function
/// that fails for a row which has been deleted since.
const COPY_ERRORS: [&str; 8] = [MISMATCH, "22", "23", "2F", "38", "39", "54", "P0"];
const MISMATCH: &str = "XX001";
/// This returns a row even if DDL has just discarded the pass.
const PROGRESS: &str = "SELECT coalesce(max(rows_moved), 0), least(100, max(100 * next_block / greatest(blocks, 1))) \
                        FROM coldfront.row_pass WHERE pass_id = $3";

/// Advances the cutoff, which takes a whole first pass for some tables. Returns false if the pass has to stop early.
pub async fn advance_cutoff(tier: &mut Tier<'_, '_>) -> Result<bool> {
    for restarts in 0.. {
        tier.step::<(Option<String>,)>("advancing the cutoff", sql::ADVANCE_CUTOFF, 0, Some(failpoint::ADVANCING))
            .await?;
        (tier.pass,) = tier.step("beginning the pass", sql::FIRST_PASS_ID, 0, None).await?;
        if tier.pass.is_none() {
            break;
        }
        let outcome = run(tier).await;
        let state = outcome.as_ref().err().and_then(Error::sqlstate);
        let is_copy_error =
            state.as_ref().is_some_and(|state| COPY_ERRORS.iter().any(|start| state.starts_with(start)));
        if is_copy_error {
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
            Err(error) if is_copy_error && restarts < RESTARTS_MAX => {
                tracing::warn!(table = tier.name, "beginning the first pass again: {}", error.chain())
            }
            Err(error) => return Err(error),
        }
    }
    Ok(true)
}

async fn run(tier: &mut Tier<'_, '_>) -> Result<End> {
    let (what, phase_began) = ("copying the table", Instant::now());
    let (progress, mut shown) = (Progress::start(format!("{}: copying rows", tier.name), 100), 0);
    let (mut waits_left, mut tries) = (SNAPSHOT_WAITS_MAX, None);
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
        let is_indexing = phase != "copying rows" && tier.step::<(bool,)>(what, sql::PREPARE_INDEXES, 0, None).await?.0;
        match phase.as_str() {
            "ready" if is_indexing => tokio::time::sleep(INDEX_POLL_INTERVAL).await,
            // A snapshot that is older than the new heap cannot read the table, so the long ones may end first. Others
            // have grown old during a long wait, which is therefore repeated.
            "ready" if waits_left > 0 => {
                tier.wait_for_present_snapshots(what).await?;
                waits_left = if began.elapsed() < SHORT_WAIT { 0 } else { waits_left - 1 };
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
