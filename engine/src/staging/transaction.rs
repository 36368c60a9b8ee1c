//! The staged objects of one write transaction, from its first statement to its end.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use coldfront_core::frame::Failure;
use coldfront_core::ident::TableRef;

use super::attribution::is_below;
use super::journal::{Base, Entries, Journal};
use super::remove::remove_staged;
use super::target::{Effect, Target, purging_drop, written_tables};
use super::verdict::{self, Verdict};
use crate::commit_time::{ASK_LIMIT, ASK_PAUSE, RETRY, SETTLE_LIMIT};
use crate::duckdb;
use crate::error;
use crate::gateway::client;
use crate::gateway::observe::{CommitEvent, CommitOutcome, CommittedTable};
use crate::instance::Instance;

/// How long the removal may keep a rollback waiting.
const REMOVE_LIMIT: Duration = Duration::from_secs(10);
/// The delay before a second cleanup after an interrupted statement.
const RECHECK_DELAY: Duration = Duration::from_secs(2);

/// Why a commit is not known to have succeeded.
#[derive(Debug, thiserror::Error)]
pub enum CommitError {
    /// Nothing was published.
    #[error("{0}")]
    DuckDb(duckdb::Error),
    /// The catalog refused it; 409 means that another writer came first.
    #[error("the Iceberg catalog refused the commit with status {status}: {error}")]
    Refused { status: u16, error: duckdb::Error },
    /// The response was lost. The catalog does not show the commit, but the request may still be in flight.
    #[error("the Iceberg catalog does not show the commit, but may still apply it: {cause}")]
    Lost { cause: String },
    /// A catalog without multi-table commits applied it to some tables only.
    #[error("the Iceberg catalog applied the commit to some tables only: {error}")]
    Partial { error: duckdb::Error },
    /// The outcome could not be determined.
    #[error("the Iceberg catalog cannot tell whether the commit was applied: {cause}")]
    Unknown { cause: String },
}

/// The staging state of a write transaction.
pub struct WriteStaging {
    instance: Arc<Instance>,
    journal: Arc<Journal>,
    tables: Vec<TableRef>,
    /// The data files that [`Self::new_files`] has already returned.
    reported: BTreeSet<String>,
    /// The tables whose rows the transaction changes.
    changed: Vec<TableRef>,
    /// The written tables that have several partition specs.
    multiple_partition_specs: Vec<TableRef>,
    /// Tables that are dropped with their files.
    purged: Vec<TableRef>,
    /// A statement ended early, so that uploads may still be under way.
    pub interrupted: bool,
    resolved: bool,
}

impl WriteStaging {
    pub fn new(instance: Arc<Instance>) -> Self {
        let journal = instance.journals.begin(&instance.lake);
        Self {
            instance,
            journal,
            tables: Vec::new(),
            reported: BTreeSet::new(),
            changed: Vec::new(),
            multiple_partition_specs: Vec::new(),
            purged: Vec::new(),
            interrupted: false,
            resolved: false,
        }
    }

    /// Prepares for a statement and returns the SQL for DuckDB to run. From now on, objects under the tables that it
    /// writes are attributed to this transaction.
    ///
    /// Deletes are rejected if a table has several partition specs. DuckDB 1.5.5 writes them as if all files had the
    /// current spec, so other programs ignore them, and DuckDB itself cannot read some of them. Writing a second table
    /// is rejected if the catalog has no multi-table commits.
    pub fn prepare<'a>(&mut self, sql: &'a str) -> Result<Cow<'a, str>, Failure> {
        if let Some((table, plain)) = purging_drop(sql) {
            self.purged.push(table);
            return Ok(Cow::Owned(plain));
        }
        for Target { table, effect } in written_tables(sql) {
            if effect != Effect::Defines && !self.changed.contains(&table) {
                self.check_multi_table_commit(&table)?;
                self.changed.push(table.clone());
            }
            if !self.tables.contains(&table) {
                self.claim(&table);
                self.tables.push(table.clone());
            }
            if effect == Effect::ChangesRows && self.multiple_partition_specs.contains(&table) {
                return Err(error::multiple_partition_specs(&table));
            }
        }
        Ok(Cow::Borrowed(sql))
    }

    /// Data files that were written since the last call.
    pub fn new_files(&mut self) -> Vec<String> {
        let is_data = |path: &String| path.ends_with(".parquet") && !path.ends_with("-deletes.parquet");
        let new: Vec<String> = self
            .journal
            .entries()
            .objects
            .into_iter()
            .filter(|path| is_data(path) && !self.reported.contains(path))
            .collect();
        self.reported.extend(new.iter().cloned());
        new
    }

    /// Refuses to change another table if a part of the transaction could be committed without the rest.
    fn check_multi_table_commit(&self, table: &TableRef) -> Result<(), Failure> {
        let (Some(first), Some(registration)) = (self.changed.first(), self.instance.registration()) else {
            return Ok(());
        };
        match client::commits_together(registration) {
            Ok(true) => Ok(()),
            Ok(false) => Err(error::no_multi_table_commit(first, table)),
            Err(error) => Err(error::from_catalog(&error)),
        }
    }

    /// A table that cannot be loaded is not claimed: the statement will fail or create it.
    fn claim(&mut self, table: &TableRef) {
        let Some(registration) = self.instance.registration() else { return };
        match client::load_table(registration, &[&table.namespace], &table.name) {
            Ok(metadata) => {
                self.journal.table(Base {
                    namespace: table.namespace.clone(),
                    name: table.name.clone(),
                    uuid: metadata.table_uuid,
                    location: metadata.location.clone(),
                    snapshot: metadata.current_snapshot_id,
                });
                self.instance.attribution.claim(&metadata.location, &self.journal);
                if metadata.partition_specs.len() > 1 {
                    self.multiple_partition_specs.push(table.clone());
                }
            }
            Err(error) => tracing::debug!(%table, %error, "a table to be written is not in the catalog"),
        }
    }

    /// Runs `commit` and determines the real outcome, regardless of what DuckDB reports.
    pub fn commit(mut self, commit: impl FnOnce() -> Result<u64, duckdb::Error>) -> Result<(), CommitError> {
        let instance = self.instance.clone();
        let Some(registration) = instance.registration() else {
            self.resolved = true;
            return commit().map(drop).map_err(CommitError::DuckDb);
        };
        let (journal, written) = (self.journal.clone(), self.tables.clone());
        let watch = registration.watch_sends(move |tables| {
            if is_ours(tables, &written, &journal) {
                journal.committing();
            }
        });
        let purged = self.purged.iter().map(|table| (table.namespace.clone(), table.name.clone()));
        let purging = registration.purge(purged.collect());
        let result = commit();
        drop(purging);
        let settled = watch.settle(SETTLE_LIMIT);
        let entries = self.journal.entries();
        if !settled {
            // The outcome is unknown, regardless of the response that DuckDB received.
            return self.settle_unknown(&entries, "the catalog has not answered yet".to_owned());
        }
        let events: Vec<CommitEvent> = (watch.events().into_iter())
            .filter(|event| is_ours(event.tables.as_deref(), &self.tables, &self.journal))
            .collect();
        if let Some(cause) = events.iter().find_map(unknown) {
            return self.settle_unknown(&entries, cause);
        }
        let Err(error) = result else {
            self.forget();
            return Ok(());
        };
        let applied: Vec<&CommitEvent> = events.iter().filter(|e| e.outcome == CommitOutcome::Committed).collect();
        if !applied.is_empty() {
            if applied.len() == events.len() {
                tracing::warn!(%error, "DuckDB reports a failure of a commit that the catalog applied");
                self.forget();
                return Ok(());
            }
            self.undo_except(&locations(&entries, &applied));
            return Err(CommitError::Partial { error });
        }
        self.undo();
        // DuckDB retries after some statuses, so the last one counts.
        let refused = events.iter().rev().find_map(|event| match event.outcome {
            CommitOutcome::Refused { status } => Some(status),
            _ => None,
        });
        Err(match refused {
            Some(status) => CommitError::Refused { status, error },
            None => CommitError::DuckDb(error),
        })
    }

    /// Polls the catalog for the outcome of a commit whose response was lost.
    fn settle_unknown(mut self, entries: &Entries, cause: String) -> Result<(), CommitError> {
        let Some(registration) = self.instance.registration() else { return Err(CommitError::Unknown { cause }) };
        let began = Instant::now();
        loop {
            let verdict = verdict::ask(registration, entries);
            if verdict == Verdict::Committed {
                self.forget();
                return Ok(());
            }
            if began.elapsed() < ASK_LIMIT {
                std::thread::sleep(ASK_PAUSE);
                continue;
            }
            // Keep the journal. Recovery removes the objects once the commit can no longer be in flight.
            self.leave_to_recovery();
            return Err(match verdict {
                Verdict::NotCommitted => CommitError::Lost { cause },
                Verdict::Untraceable(why) | Verdict::Unreachable(why) => CommitError::Unknown { cause: why },
                Verdict::Committed => CommitError::Unknown { cause },
            });
        }
    }

    /// Removes everything that was staged. DuckDB's transaction must have ended before.
    pub fn undo(&mut self) {
        self.undo_except(&[]);
    }

    /// Removes the staged objects, except those under the given table locations.
    fn undo_except(&mut self, kept: &[String]) {
        if std::mem::replace(&mut self.resolved, true) {
            return;
        }
        self.instance.attribution.close(&self.journal);
        let mut entries = self.journal.entries();
        entries.objects.retain(|object| !kept.iter().any(|location| is_below(object, location)));
        if !self.interrupted {
            // Statements that ran to their end have finished their uploads.
            entries.opened.clear();
        }
        match remove_staged(&self.instance, &entries, REMOVE_LIMIT) {
            // DuckDB's upload threads do not stop with the statement.
            Ok(()) if self.interrupted && self.journal.is_kept() => {
                self.instance.journals.leave(self.journal.path.clone(), RECHECK_DELAY);
            }
            Ok(()) => {
                self.instance.attribution.release(&self.journal.path);
                self.journal.forget();
            }
            Err(error) => {
                let chain = anyhow::Error::from(error);
                if self.journal.is_kept() {
                    tracing::warn!("{chain:#}; will retry");
                    self.instance.journals.leave(self.journal.path.clone(), RETRY);
                } else {
                    tracing::warn!("{chain:#}; they are left to the compactor");
                    self.instance.attribution.release(&self.journal.path);
                }
            }
        }
    }

    fn forget(&mut self) {
        self.resolved = true;
        self.instance.attribution.release(&self.journal.path);
        self.journal.forget();
    }

    fn leave_to_recovery(&mut self) {
        self.resolved = true;
        self.instance.attribution.release(&self.journal.path);
        self.instance.journals.leave(self.journal.path.clone(), RETRY);
    }
}

/// Returns true if a commit to these tables may belong to this transaction, which includes one that could not be
/// parsed.
fn is_ours(tables: Option<&[CommittedTable]>, written: &[TableRef], journal: &Journal) -> bool {
    let Some(tables) = tables else { return true };
    let is_written = |table: &CommittedTable| {
        written.iter().any(|written| table.namespace.join(".") == written.namespace && table.name == written.name)
    };
    tables.iter().any(|table| is_written(table) || journal.has_snapshot(&table.new_snapshots))
}

/// Locations of the tables of some commits.
fn locations(entries: &Entries, commits: &[&CommitEvent]) -> Vec<String> {
    let tables = || commits.iter().filter_map(|event| event.tables.as_ref()).flatten();
    let is_in = |base: &&Base| tables().any(|t| t.namespace.join(".") == base.namespace && t.name == base.name);
    entries.tables.iter().filter(is_in).map(|base| base.location.clone()).collect()
}

fn unknown(event: &CommitEvent) -> Option<String> {
    match &event.outcome {
        CommitOutcome::Unknown { cause } => Some(cause.clone()),
        _ => None,
    }
}

impl Drop for WriteStaging {
    /// A transaction that is dropped was lost with its connection.
    fn drop(&mut self) {
        self.interrupted = true;
        self.undo();
    }
}
