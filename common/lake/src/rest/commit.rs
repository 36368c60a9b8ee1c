//! Sends a commit and determines its outcome.
//!
//! After a lost response or an error, the tables are read back. A commit in doubt is sent again only if they do not
//! show it and its requirements ensure that at most one copy is applied. A commit that might still be applied is never
//! reported as failed, because the caller would then remove its files.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::Method;
use serde_json::{Value, json};

use super::retry::Backoff;
use super::table_commit::Evidence;
use super::{Client, Request, TableCommit, metric};
use crate::error::answer::{Answer, Outcome};
use crate::error::rest::SendError;
use crate::error::{LakeError, Result};
use crate::net::Profile;

/// How long a commit is sent, repeatedly if necessary, and its responses are awaited.
pub const SEND_LIMIT: Duration = Duration::from_secs(120);
const READ_BACK_LIMIT: Duration = Duration::from_secs(25);
const READ_BACK_PAUSE: Duration = Duration::from_millis(500);
/// How often the tables are requested if the catalog has responded, or if a batch program is blocking their writers.
const READ_BACKS_MAX: usize = 6;
/// A request gets this much time even if the deadline is closer.
const REQUEST_LIMIT_MIN: Duration = Duration::from_millis(500);
/// A commit is left in doubt after this many responses that suggest a fault in the request itself.
const FAILURES_MAX: u32 = 3;
/// Background work obeys `Retry-After` up to this limit.
const POSTPONEMENT_MAX: Duration = Duration::from_secs(600);

/// The caller of a commit. It may drop the commit's future, which leaves the outcome unknown from a call of
/// [`Self::on_send`] until the next call of [`Self::on_rejected`].
pub trait Sender: Sync {
    /// Is called before each attempt.
    fn on_send(&self);

    /// Is called before a pause if no attempt has been applied or ever will be.
    fn on_rejected(&self) {}

    fn deadline(&self) -> Instant {
        Instant::now() + SEND_LIMIT
    }
}

impl<F: Fn() + Sync> Sender for F {
    fn on_send(&self) {
        self();
    }
}

/// The response with which the catalog has asked for a longer pause than a commit could wait, and the pause's end.
#[derive(Default)]
pub(super) struct Postponement(Mutex<Option<(Answer, Instant)>>);

impl Postponement {
    fn lock(&self) -> MutexGuard<'_, Option<(Answer, Instant)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// An attempt that the catalog did not confirm.
struct Failed {
    error: LakeError,
    answer: Option<Answer>,
    /// False if the request was not sent or not authorized.
    was_admitted: bool,
}

impl Client {
    /// Fails until the time for which the catalog has asked with `Retry-After`, unless a commit has succeeded since.
    pub fn check_postponement(&self) -> Result<()> {
        match &*self.postponement.lock() {
            Some((answer, until)) if Instant::now() < *until => Err(self.error(answer, "an earlier commit")),
            _ => Ok(()),
        }
    }

    /// Returns true if the catalog can commit several tables atomically.
    pub(crate) async fn commits_together(&self) -> Result<bool> {
        match self.options.has_transactions {
            Some(configured) if !self.stores.lake.is_embedded() => Ok(configured),
            _ => Ok(self.config().await?.commits_together()),
        }
    }

    /// Commits to several tables atomically.
    pub(crate) async fn commit_transaction(&self, tables: &[TableCommit], sender: &dyn Sender) -> Result<()> {
        let path = format!("{}/transactions/commit", self.base_path().await?);
        self.commit_at(path, |tables| json!({"table-changes": tables}), tables, sender).await.map(drop)
    }

    /// Commits to one table, and returns a response that contains its metadata.
    pub(crate) async fn commit_table(&self, commit: &TableCommit, sender: &dyn Sender) -> Result<Bytes> {
        let adapted = self.early_tables.adapt(commit);
        let (path, commit) = (self.table_path(&commit.table).await?, adapted.as_ref().unwrap_or(commit));
        let result = self.commit_at(path, |tables| json!(tables[0]), std::slice::from_ref(commit), sender).await;
        if matches!(result, Ok(_) | Err(LakeError::InDoubt { .. })) {
            self.early_tables.forget(&commit.table);
        }
        result
    }

    async fn commit_at(
        &self,
        path: String,
        body: fn(&[TableCommit]) -> Value,
        tables: &[TableCommit],
        sender: &dyn Sender,
    ) -> Result<Bytes> {
        let request = |tables: &[TableCommit]| {
            let tables: Vec<_> = tables.iter().map(TableCommit::with_single_removals).collect();
            self.request(Method::POST, path.clone(), body(&tables).to_string().into())
        };
        let (trimmed, history_files) = self.with_trims(tables).await;
        let mut result = self.resolve(request(&trimmed), tables, sender).await;
        if !history_files.is_empty() && !matches!(result, Ok(_) | Err(LakeError::InDoubt { .. })) {
            crate::io::discard(&*self.stores, &history_files).await;
            // A catalog may let this client add snapshots, but not remove any.
            if let Err(error @ (LakeError::Forbidden { .. } | LakeError::Status { outcome: Outcome::Refused, .. })) =
                &result
            {
                tracing::warn!(%error, "committing again without moving snapshots to a history file");
                result = self.resolve(request(tables), tables, sender).await;
            }
        }
        let outcome = match &result {
            Ok(_) => "committed",
            Err(LakeError::InDoubt { .. }) => "unknown",
            Err(LakeError::Unreachable { .. }) => "not_sent",
            Err(_) => "refused",
        };
        metrics::counter!(metric::COMMITS_TOTAL, "outcome" => outcome).increment(1);
        if result.is_ok() && !self.stores.lake.is_embedded() {
            *self.postponement.lock() = None;
            for commit in tables {
                self.acknowledged.applied(
                    &commit.table.namespace,
                    &commit.table.name,
                    commit.version(),
                    commit.creates(),
                );
            }
        }
        result
    }

    async fn resolve(&self, request: Request, tables: &[TableCommit], sender: &dyn Sender) -> Result<Bytes> {
        let what = tables.iter().map(|commit| commit.table.to_string()).collect::<Vec<_>>().join(", ");
        let (deadline, mut backoff) = (sender.deadline(), Backoff::new(self.stores.profile));
        // `doubt` says why an attempt may have been applied, or may be applied yet.
        let (mut doubt, mut failures) = (None::<String>, 0);
        loop {
            sender.on_send();
            let Failed { error, answer, was_admitted } = match self.attempt(&request, deadline, &what).await {
                Ok(body) => return Ok(body),
                Err(failed) if !failed.was_admitted && doubt.is_none() => return Err(failed.error),
                Err(failed) => *failed,
            };
            let (outcome, retry_after) = (error.outcome(), answer.as_ref().and_then(|answer| answer.retry_after));
            if was_admitted && outcome == Outcome::Unknown {
                doubt = Some(error.message());
            }
            let in_doubt = |cause| Err(LakeError::InDoubt { what: what.clone(), cause });
            // Even a refusal is verified, because a proxy may have sent the commit twice.
            let evidence = match self.await_evidence(tables, deadline, doubt.is_some()).await {
                Some((Evidence::Applied, table)) => return Ok(table),
                Some((Evidence::Superseded, _)) => return Err(LakeError::Conflict { what }),
                Some((Evidence::Partial, _)) => {
                    return in_doubt("the catalog shows it in only some of its tables".into());
                }
                Some((evidence @ (Evidence::Pending | Evidence::Inconclusive), _)) => evidence,
                None => return in_doubt(doubt.unwrap_or_else(|| error.message())),
            };
            let should_repeat = match (outcome, &doubt) {
                (Outcome::Refused | Outcome::LostRace, None) => return Err(error),
                (Outcome::Retry, None) => {
                    sender.on_rejected();
                    let deadline = deadline.min(backoff.deadline("throttled", retry_after));
                    backoff.wait_before(deadline, "throttled", retry_after).await
                }
                (Outcome::Applied | Outcome::Unknown, _) | (_, Some(_)) => {
                    failures += u32::from(outcome == Outcome::Refused || error.is_catalog_fault());
                    evidence == Evidence::Pending
                        && tables.iter().all(TableCommit::is_guarded)
                        && failures < FAILURES_MAX
                        && backoff.wait_before(deadline, "status", retry_after.max(Some(READ_BACK_PAUSE))).await
                }
            };
            if !should_repeat {
                let until = retry_after.map(|pause| Instant::now() + pause.min(POSTPONEMENT_MAX));
                *self.postponement.lock() = answer.zip(until);
                return doubt.map_or(Err(error), in_doubt);
            }
            tracing::info!(tables = what, %error, "sending a commit again");
        }
    }

    async fn attempt(&self, request: &Request, deadline: Instant, what: &str) -> Result<Bytes, Box<Failed>> {
        self.requests.fetch_add(1, Relaxed);
        let request = Request { limit: time_until(deadline), ..request.clone() };
        Err(Box::new(match self.send_with_retries(&request, Backoff::for_connecting(self.stores.profile)).await {
            Ok(response) if response.status().is_success() => return Ok(response.into_body()),
            Ok(response) => {
                let answer = Answer::read(&response);
                let error = self.error(&answer, what);
                let is_denied = matches!(
                    error,
                    LakeError::Anonymous { .. } | LakeError::Unauthorized { .. } | LakeError::Forbidden { .. }
                );
                Failed { error, answer: Some(answer), was_admitted: !is_denied }
            }
            Err(error) => {
                Failed { was_admitted: matches!(error, SendError::Lost { .. }), error: error.into(), answer: None }
            }
        }))
    }

    /// Repeats [`Self::read_back`] until the catalog shows the tables.
    async fn await_evidence(
        &self,
        tables: &[TableCommit],
        deadline: Instant,
        is_in_doubt: bool,
    ) -> Option<(Evidence, Bytes)> {
        let is_patient = is_in_doubt && self.stores.profile == Profile::Interactive;
        for _ in 0..if is_patient { usize::MAX } else { READ_BACKS_MAX } {
            match tokio::time::timeout(time_until(deadline).min(READ_BACK_LIMIT), self.read_back(tables)).await {
                Ok(Ok(found)) => return Some(found),
                _ if Instant::now() >= deadline => break,
                _ => tokio::time::sleep(READ_BACK_PAUSE).await,
            }
        }
        None
    }

    /// Loads the tables of a commit. Returns their combined evidence and the last response.
    async fn read_back(&self, tables: &[TableCommit]) -> Result<(Evidence, Bytes)> {
        let (mut found, mut body) = (Vec::new(), Bytes::new());
        for commit in tables.iter().filter(|commit| commit.is_traceable()) {
            let what = commit.table.to_string();
            body = match self.get(self.table_path(&commit.table).await?, &what).await {
                // Any other table may merely be hidden.
                Err(LakeError::NotFound { .. }) if commit.creates() => Bytes::from_static(b"{}"),
                result => result?,
            };
            let mut response: Value = self.parse(&what, &body)?;
            if let Some(metadata) = response.get_mut("metadata")
                && commit.evidence(metadata) == Evidence::Inconclusive
            {
                self.restore_snapshots(metadata, commit.base().flatten()).await?;
            }
            found.push(commit.evidence(&response["metadata"]));
        }
        let has = |evidence| found.contains(&evidence);
        let combined = match (has(Evidence::Applied), has(Evidence::Pending), has(Evidence::Superseded)) {
            (true, false, false) => Evidence::Applied,
            (true, ..) => Evidence::Partial,
            _ if has(Evidence::Inconclusive) => Evidence::Inconclusive,
            (false, _, true) => Evidence::Superseded,
            (false, true, false) => Evidence::Pending,
            // No table is traceable.
            _ => Evidence::Inconclusive,
        };
        Ok((combined, body))
    }
}

fn time_until(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now()).max(REQUEST_LIMIT_MIN)
}
