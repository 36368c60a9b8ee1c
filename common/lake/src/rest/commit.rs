//! Sends a commit and determines its outcome.
//!
//! After a lost response or a server error, the tables are read back. The commit is sent again only if they do not
//! show it and its requirements ensure that at most one copy is applied. A commit that might still be applied is never
//! reported as failed, because the caller would then remove its files.

use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::Method;
use serde_json::{Value, json};

use super::table_commit::Evidence;
use super::{Client, Request, TableCommit, metric};
use crate::error::rest::SendError;
use crate::error::{LakeError, Result};
use crate::net::Profile;

/// How long a commit is sent, repeatedly if necessary, and its responses are awaited.
pub const SEND_LIMIT: Duration = Duration::from_secs(120);
const READ_BACK_LIMIT: Duration = Duration::from_secs(20);
const ROUND_PAUSE: Duration = Duration::from_millis(500);
/// A commit is left in doubt after this many responses with status 500.
const SERVER_ERRORS_MAX: u32 = 3;
/// A batch program stops after this many rounds, since it blocks the table's writers and can simply run again.
const BATCH_ROUNDS_MAX: u32 = 6;

/// A function that is called before each attempt to send a commit.
pub type OnSend<'a> = &'a (dyn Fn() + Sync);

impl Client {
    /// Returns true if the catalog can commit several tables atomically.
    pub(crate) async fn commits_together(&self) -> Result<bool> {
        match self.options.has_transactions {
            Some(configured) if !self.stores.lake.is_embedded() => Ok(configured),
            _ => Ok(self.config().await?.commits_together()),
        }
    }

    /// Commits to several tables atomically.
    pub(crate) async fn commit_transaction(&self, tables: &[TableCommit], on_send: OnSend<'_>) -> Result<()> {
        let path = format!("{}/transactions/commit", self.base_path().await?);
        self.commit_at(path, |tables| json!({"table-changes": tables}), tables, on_send).await.map(drop)
    }

    /// Commits to one table, and returns a response that contains its metadata.
    pub(crate) async fn commit_table(&self, commit: &TableCommit, on_send: OnSend<'_>) -> Result<Bytes> {
        let adapted = self.early_tables.adapt(commit);
        let (path, commit) = (self.table_path(&commit.table).await?, adapted.as_ref().unwrap_or(commit));
        let result = self.commit_at(path, |tables| json!(tables[0]), std::slice::from_ref(commit), on_send).await;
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
        on_send: OnSend<'_>,
    ) -> Result<Bytes> {
        let request = |tables| self.request(Method::POST, path.clone(), body(tables).to_string().into());
        let (trimmed, history_files) = self.with_trims(tables).await;
        let mut result = self.resolve(request(&trimmed), tables, on_send).await;
        if !history_files.is_empty() && !matches!(result, Ok(_) | Err(LakeError::InDoubt { .. })) {
            crate::io::discard(&*self.stores, &history_files).await;
            // A catalog may let this client add snapshots, but not remove any.
            if let Err(error @ (LakeError::Forbidden { .. } | LakeError::Status { .. })) = &result {
                tracing::warn!(%error, "committing again without moving snapshots to a history file");
                result = self.resolve(request(tables), tables, on_send).await;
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

    async fn resolve(&self, request: Request, tables: &[TableCommit], on_send: OnSend<'_>) -> Result<Bytes> {
        let what = tables.iter().map(|commit| commit.table.to_string()).collect::<Vec<_>>().join(", ");
        let (deadline, is_batch) = (Instant::now() + SEND_LIMIT, self.stores.profile == Profile::Batch);
        // Why an attempt may have been applied, or may be applied yet.
        let mut doubt: Option<String> = None;
        let (mut should_send, mut server_errors) = (true, 0);
        for round in 1.. {
            if should_send {
                on_send();
                self.requests.fetch_add(1, Relaxed);
                let limit = deadline.saturating_duration_since(Instant::now()).max(ROUND_PAUSE);
                let sent = self.send(Request { limit, ..request.clone() }).await;
                let is_lost = matches!(sent, Err(SendError::Lost { .. }));
                match sent.map_err(LakeError::from).and_then(|response| self.body_of(response, &what)) {
                    Ok(body) => return Ok(body),
                    // A proxy may have sent the commit twice, so that it conflicts with itself.
                    Err(LakeError::Status { status: 409, .. }) => {}
                    Err(error) if is_lost || matches!(error, LakeError::Status { status: 408 | 500.., .. }) => {
                        server_errors += u32::from(matches!(error, LakeError::Status { status: 500, .. }));
                        doubt = Some(error.to_string());
                    }
                    Err(error) if doubt.is_none() => return Err(error),
                    Err(_) => {}
                }
            }
            let found = tokio::time::timeout(READ_BACK_LIMIT, self.read_back(tables)).await.ok().and_then(Result::ok);
            should_send = match found {
                Some((Evidence::Applied, table)) => return Ok(table),
                Some((Evidence::Partial, _)) => {
                    doubt = Some("the catalog shows it in only some of its tables".to_owned());
                    break;
                }
                Some((Evidence::Superseded, _)) => return Err(LakeError::Conflict { what }),
                Some((Evidence::Inconclusive, _)) if doubt.is_none() => return Err(LakeError::Conflict { what }),
                // A batch program has much work at stake, so it retries a conflict that the table does not confirm.
                _ if doubt.is_none() && !is_batch => return Err(LakeError::Conflict { what }),
                Some((Evidence::Pending, _)) if tables.iter().all(TableCommit::is_guarded) => true,
                Some(_) => break,
                None => false,
            };
            if (should_send && server_errors >= SERVER_ERRORS_MAX)
                || (is_batch && round >= BATCH_ROUNDS_MAX)
                || Instant::now() >= deadline
            {
                break;
            }
            if should_send {
                tracing::info!(tables = what, cause = doubt, "sending a commit again because its outcome is unknown");
            }
            tokio::time::sleep(ROUND_PAUSE).await;
        }
        let cause = doubt.unwrap_or_else(|| "the catalog reported a conflict that the table does not show".to_owned());
        Err(LakeError::InDoubt { what, cause })
    }

    /// Loads the tables of a commit. Returns their combined evidence and the last response.
    async fn read_back(&self, tables: &[TableCommit]) -> Result<(Evidence, Bytes)> {
        let (mut found, mut body) = (Vec::new(), Bytes::new());
        for commit in tables.iter().filter(|commit| commit.is_traceable()) {
            let what = commit.table.to_string();
            body = match self.get(self.table_path(&commit.table).await?, &what).await {
                Err(LakeError::NotFound { .. }) => Bytes::from_static(b"{}"),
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
