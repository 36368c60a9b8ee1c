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
/// When to look a second time for objects of a statement that was interrupted.
const SECOND_LOOK: Duration = Duration::from_secs(2);

/// Why a commit is not known to have succeeded.
#[derive(Debug, thiserror::Error)]
pub enum CommitError {
    /// Nothing was published.
    #[error("{0}")]
    DuckDb(duckdb::Error),
    /// The catalog refused it; 409 means that another writer came first.
    #[error("the Iceberg catalog refused the commit with status {status}: {error}")]
    Refused { status: u16, error: duckdb::Error },
    /// The answer was lost. The catalog shows nothing of it, but what was sent may still be on its way.
    #[error("the Iceberg catalog does not show the commit, but may still apply it: {cause}")]
    Lost { cause: String },
    /// A catalog without multi-table commits applied it to some tables only.
    #[error("the Iceberg catalog applied the commit to some tables only: {error}")]
    Partial { error: duckdb::Error },
    /// Nobody knows.
    #[error("the Iceberg catalog cannot tell whether the commit was applied: {cause}")]
    Unknown { cause: String },
}

/// See the module.
pub struct WriteStaging {
    instance: Arc<Instance>,
    journal: Arc<Journal>,
    tables: Vec<TableRef>,
    /// Data files that [`Self::new_files`] has told of.
    told: BTreeSet<String>,
    /// Those of them whose rows change.
    changed: Vec<TableRef>,
    /// Those of them whose metadata has several partition specs.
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
            told: BTreeSet::new(),
            changed: Vec::new(),
            multiple_partition_specs: Vec::new(),
            purged: Vec::new(),
            interrupted: false,
            resolved: false,
        }
    }

    /// Gets ready for a statement, and returns it as DuckDB is to run it. From now on, objects at the tables that it writes
    /// are attributed to this transaction.
    ///
    /// DuckDB 1.5.5 writes deletes as if all files had the present partition spec: other programs do not apply them then,
    /// and some it cannot read back itself. So they are refused. So is a second table where the catalog would take their
    /// commits one by one.
    pub fn prepare<'a>(&mut self, sql: &'a str) -> Result<Cow<'a, str>, Failure> {
        if let Some((table, plain)) = purging_drop(sql) {
            self.purged.push(table);
            return Ok(Cow::Owned(plain));
        }
        for Target { table, effect } in written_tables(sql) {
            if effect != Effect::Defines && !self.changed.contains(&table) {
                self.refuse_one_by_one(&table)?;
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
            .filter(|path| is_data(path) && !self.told.contains(path))
            .collect();
        self.told.extend(new.iter().cloned());
        new
    }

    /// Refuses to change another table if a part of the transaction could be committed without the rest.
    fn refuse_one_by_one(&self, table: &TableRef) -> Result<(), Failure> {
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

    /// Commits through `commit` and finds out what became of it, whatever DuckDB says.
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
        let said = commit();
        drop(purging);
        let settled = watch.settle(SETTLE_LIMIT);
        let entries = self.journal.entries();
        if !settled {
            // Whatever DuckDB was told meanwhile, nobody knows.
            return self.settle_unknown(&entries, "the catalog has not answered yet".to_owned());
        }
        let events: Vec<CommitEvent> = (watch.events().into_iter())
            .filter(|event| is_ours(event.tables.as_deref(), &self.tables, &self.journal))
            .collect();
        if let Some(cause) = events.iter().find_map(unknown) {
            return self.settle_unknown(&entries, cause);
        }
        let Err(error) = said else {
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
        // DuckDB repeats what some statuses refuse: the last word counts.
        let refused = events.iter().rev().find_map(|event| match event.outcome {
            CommitOutcome::Refused { status } => Some(status),
            _ => None,
        });
        Err(match refused {
            Some(status) => CommitError::Refused { status, error },
            None => CommitError::DuckDb(error),
        })
    }

    /// The answer to the commit was lost: asks the catalog until it knows.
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
            // The journal stays: the objects are removed once the catalog had time to apply what may still be on its way.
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

    /// Removes what was staged, but nothing at these table locations.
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
                self.instance.journals.leave(self.journal.path.clone(), SECOND_LOOK);
            }
            Ok(()) => {
                self.instance.attribution.release(&self.journal.path);
                self.journal.forget();
            }
            Err(error) => {
                let chain = anyhow::Error::from(error);
                if self.journal.is_kept() {
                    tracing::warn!("{chain:#}; it will be tried again");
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

/// True if a commit to these tables is that of a transaction. One that is not understood may be.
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
