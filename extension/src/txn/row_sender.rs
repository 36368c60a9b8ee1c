//! Sends the rows of one statement to the lake, where they become one snapshot.
//!
//! A DELETE identifies rows by file and position, and the engine buffers them until the statement ends. The rows
//! of a large INSERT are written to data files while they arrive.

use coldfront_core::{
    ident::TableRef,
    offload::Rule,
    sqlstate,
    write::{Action, Origin, RowIds, Written},
};
use serde::{Deserialize, Serialize};

use crate::{
    catalog::offload,
    convert::target::{Target, targets},
    engine::{row_batches::RowBatches, row_set::RowSet, session, transaction::Write, write},
    error::{Error, Result},
    gucs,
    pg::{
        catalog::ColdTable,
        floor,
        handles::{Rel, Slot},
        locks,
    },
    txn,
};

/// What a statement does to its rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ModifyKind {
    Insert,
    Update,
    Delete,
}

impl ModifyKind {
    /// Returns whether the statement uploads its files before it takes the table's write lock.
    pub fn uploads_before_lock(self) -> bool {
        self == Self::Insert && gucs::async_parquet()
    }
}

/// The table and columns that a statement writes.
#[derive(Clone, Serialize, Deserialize)]
pub struct WritePlan {
    pub table: TableRef,
    /// The name of the user's relation, for messages.
    pub relation: String,
    pub kind: ModifyKind,
    /// The attributes whose values are sent.
    pub columns: Vec<Target>,
}

/// Sends the rows of one INSERT or DELETE.
pub struct RowSender {
    pub plan: WritePlan,
    /// More rows to delete, which are sent as bitmaps.
    pub whole_files: RowSet,
    /// See [`Origin::archived_by`].
    pub archived_by: Option<String>,
    batches: RowBatches,
    rows: u64,
    uploads_before_lock: bool,
}

impl RowSender {
    pub fn new(plan: WritePlan) -> Self {
        let batches = RowBatches::new(plan.columns.clone(), plan.kind != ModifyKind::Insert);
        let uploads_before_lock = plan.kind.uploads_before_lock();
        Self { plan, whole_files: RowSet::default(), archived_by: None, batches, rows: 0, uploads_before_lock }
    }

    /// Creates a sender that inserts rows of the heap table `source`, without their first `skipped` columns.
    pub fn of_table(cold: ColdTable, source: Rel<'_>) -> Result<Self> {
        let columns = targets(source, |_| true)?;
        Ok(Self::new(WritePlan { table: cold.table, relation: cold.relation, kind: ModifyKind::Insert, columns }))
    }

    /// Sets the ID of the existing row that is deleted next.
    pub fn identify(&mut self, id: u64) {
        self.batches.identify(id);
    }

    /// Adds the row in `slot`.
    pub fn add(&mut self, slot: Slot<'_>) -> Result<()> {
        self.batches.convert(slot)?;
        self.row_added()
    }

    /// Completes the current row, and sends the batch if it is full.
    pub fn row_added(&mut self) -> Result<()> {
        self.rows += 1;
        if self.batches.complete_row() { self.flush(self.plan.kind == ModifyKind::Insert) } else { Ok(()) }
    }

    /// Returns the rule of the table's bucket for the first request, which is the one that starts the writer.
    fn first_rule(&self) -> Option<Rule> {
        (!self.batches.is_open()).then(|| offload::rule_of_pass(&self.plan.table)).flatten()
    }

    fn stage(&self) -> Result<()> {
        let origin = Origin {
            is_rewrite: false,
            is_foreign: false,
            archived_by: self.archived_by.clone(),
            offload: self.first_rule(),
            kept_bytes: floor::lake_kept_bytes(),
        };
        write::stage_from(&self.plan.table, self.batches.as_rows(), origin).map(drop)
    }

    /// Sends the current batch.
    fn flush(&mut self, stages: bool) -> Result<()> {
        let is_first = !self.batches.is_open();
        if is_first {
            // One of the two locks must keep the compactor from treating the new files as orphans.
            self.uploads_before_lock =
                self.uploads_before_lock && locks::try_staging_xact(&self.plan.table.to_string());
            if !self.uploads_before_lock {
                txn::lock_to_change(&self.plan.table, &self.plan.relation)?;
            }
            session::ensure_connected()?;
        }
        // The request is repeated so that a failed upload ends the statement early.
        if stages {
            self.stage()?;
        }
        if is_first {
            self.batches.open()?;
        }
        self.batches.send()
    }

    /// Sends the remaining rows. Returns the action that applies all rows, or `None` if there are none.
    pub fn end_input(&mut self) -> Result<Option<Action>> {
        if self.rows == 0 {
            return Ok(None);
        }
        if !self.batches.is_empty() {
            // The engine learns of a bucket only from a request to stage.
            let is_insert = self.plan.kind == ModifyKind::Insert;
            self.flush(self.uploads_before_lock || (is_insert && self.first_rule().is_some()))?;
        }
        self.batches.end()?;
        if self.uploads_before_lock {
            self.stage()?;
            txn::lock_to_change(&self.plan.table, &self.plan.relation)?;
        }
        Ok(Some(match self.plan.kind {
            ModifyKind::Insert => Action::Insert(self.batches.as_rows()),
            ModifyKind::Delete => Action::Delete(RowIds::Input(self.batches.input)),
            ModifyKind::Update => unreachable!("an UPDATE of a foreign table is refused at its first row"),
        }))
    }

    /// Completes the statement, which has this command ID.
    pub fn finish(&mut self, command: u32) -> Result<()> {
        let mut actions = Vec::from_iter(self.end_input()?);
        actions.extend(self.whole_files.send()?.map(|input| Action::Delete(RowIds::Input(input))));
        let rows = self.rows + self.whole_files.len();
        let expected = Written {
            inserted: if self.plan.kind == ModifyKind::Delete { 0 } else { rows },
            deleted: if self.plan.kind == ModifyKind::Insert { 0 } else { rows },
            ..Written::default()
        };
        if actions.is_empty() {
            return Ok(());
        }
        let written = write::apply(&self.plan.table, actions, Write::Rows, command)?;
        let (changed, rows) = match written {
            Written { deleted, .. } if deleted != expected.deleted => (deleted, expected.deleted),
            Written { inserted, .. } if inserted != expected.inserted => (inserted, expected.inserted),
            _ => return Ok(()),
        };
        let relation = &self.plan.relation;
        Err(Error::Refused {
            sqlstate: sqlstate::INTERNAL,
            message: format!("coldfront: relation {relation}: the engine changed {changed} of {rows} rows"),
            detail: Some("Another program may have changed the table while this statement ran.".into()),
            hint: Some("Retry the transaction.".into()),
        })
    }
}
