//! What the current transaction has done to cold tables. Modules outside `engine` use its methods, not its fields.

use std::collections::HashSet;

use coldfront_core::{ident::TableRef, repeat::Log, sqlstate};
use pgrx::pg_sys;

use super::version::Version;
use crate::{error::Error, gucs};

/// What the current transaction did in the engine.
#[derive(Default)]
pub struct Transaction {
    /// Anything at all, so that the engine must hear of its end.
    pub(super) used: bool,
    /// Statements that changed the lake.
    pub(super) writes: u32,
    /// Those statements, to be repeated after a savepoint was rolled back to.
    pub(super) log: Log,
    /// The engine's transaction lacks them.
    pub(super) is_behind: bool,
    /// Those that an administrator wrote, to whatever tables.
    pub(super) raw_writes: u32,
    /// Tables changed so far, and how; scans of them must see uncommitted rows.
    pub(super) dirty: Vec<Dirty>,
    /// Tables whose changed rows stand beyond the cutoff.
    pub(super) unseen: Vec<TableRef>,
    /// Table of a relation on the write path `wal` that a statement changes in the lake nevertheless.
    straight: Option<TableRef>,
    /// Tables whose write lock is held.
    locked: Vec<TableRef>,
    /// Tables on the write path `wal` of which rows may have been changed or locked.
    rows_locked: Vec<TableRef>,
    /// Those of them that other servers write too.
    shared_rows: Vec<TableRef>,
    /// Rows of deltas, by table and place, that are there only because they were locked in the files.
    lock_copies: HashSet<(u32, u64)>,
    /// Hashes of the rows of the files that are locked in the lock manager instead.
    file_locks: HashSet<u64>,
    /// Snapshot of each table when it was read first, in a transaction with one snapshot.
    pub(super) heads: Vec<(TableRef, Option<i64>)>,
    /// State in which each table is read, in a transaction with one snapshot.
    pub(super) versions: Vec<(TableRef, Version)>,
    /// Why the transaction can no longer commit.
    pub(super) doomed: Option<Doom>,
    /// Subtransaction in which a statement began that reads its input while it arrives; nothing else may use the
    /// write scope meanwhile.
    pub(super) streaming: Option<u32>,
    /// The engine has written a commit to the embedded lake and waits to hear whether PostgreSQL commits too.
    pub(super) prepared: bool,
    /// What it wrote to deltas.
    gathered: Vec<(pg_sys::Oid, Amount)>,
    /// Deltas that it drains.
    drains: Vec<Drain>,
    /// Snapshots whose executor has ended.
    pub(super) released: Vec<u64>,
}

impl Transaction {
    /// Whether anything has to be undone or forgotten at its end; false for transactions without cold relations.
    pub fn is_touched(&self) -> bool {
        let is_clean =
            self.locked.is_empty() && self.rows_locked.is_empty() && self.dirty.is_empty() && self.unseen.is_empty();
        self.used
            || self.prepared
            || !self.gathered.is_empty()
            || !self.drains.is_empty()
            || self.doomed.is_some()
            || !is_clean
            || !self.heads.is_empty()
            || !self.versions.is_empty()
    }

    /// Counts what a statement wrote to a delta.
    pub fn add_delta_write(&mut self, delta: pg_sys::Oid, written: Amount) {
        match self.gathered.iter_mut().find(|(known, _)| *known == delta) {
            Some((_, amount)) => amount.add(written),
            None if written != Amount::default() => self.gathered.push((delta, written)),
            None => {}
        }
    }

    /// Records that the engine must be told when the transaction ends.
    pub fn mark_used(&mut self) {
        self.used = true;
    }

    /// The number of statements that have changed the lake.
    pub fn write_count(&self) -> u32 {
        self.writes
    }

    /// Whether the engine holds changes that COMMIT must send to the lake.
    pub fn needs_commit(&self) -> bool {
        self.used && self.writes > 0
    }

    /// Records that the engine has committed.
    pub fn mark_committed(&mut self) {
        self.writes = 0;
        self.used = false;
    }

    /// Records that the engine has written a commit to the embedded lake and awaits PostgreSQL's outcome.
    pub fn mark_prepared(&mut self) {
        self.mark_committed();
        self.prepared = true;
    }

    /// Prevents the transaction from committing. The first reason is kept.
    pub fn doom(&mut self, reason: Doom) {
        self.doomed.get_or_insert(reason);
    }

    /// The tables that the transaction has changed in the lake.
    pub fn dirty(&self) -> &[Dirty] {
        &self.dirty
    }

    /// Whether the transaction has created the table in the lake.
    pub fn has_created(&self, table: &TableRef) -> bool {
        self.log.has_made(table)
    }

    /// Whether the transaction has dropped a table that it created.
    pub fn has_dropped(&self, table: &TableRef) -> bool {
        self.log.has_dropped(table)
    }

    /// Whether a statement is streaming its input, which reserves the write scope.
    pub fn is_streaming(&self) -> bool {
        self.streaming.is_some()
    }

    /// Records the subtransaction in which a statement streams its input, or that none does.
    pub fn set_streaming(&mut self, subxact: Option<u32>) {
        self.streaming = subxact;
    }

    /// Declares that the rows written to the table lie beyond its cutoff, where no query reads them.
    pub fn mark_unseen(&mut self, table: TableRef) {
        self.unseen.push(table);
    }

    /// Makes changes of a table go directly to the lake, until it is called with `None`.
    pub fn bypass_delta(&mut self, table: Option<TableRef>) {
        self.straight = table;
    }

    /// Whether changes of the table go directly to the lake even on the write path `wal`.
    pub fn bypasses_delta(&self, table: &TableRef) -> bool {
        self.unseen.contains(table) || self.straight.as_ref() == Some(table)
    }

    /// The tables whose write lock is held, in the order of acquisition.
    pub fn write_locks(&self) -> &[TableRef] {
        &self.locked
    }

    pub fn add_write_lock(&mut self, table: TableRef) {
        self.locked.push(table);
    }

    /// The tables whose rows are protected from drains, in the order of acquisition.
    pub fn row_locks(&self) -> &[TableRef] {
        &self.rows_locked
    }

    pub fn add_row_lock(&mut self, table: TableRef) {
        self.rows_locked.push(table);
    }

    /// The tables among [`Self::row_locks`] that other servers also write.
    pub fn shared_tables(&self) -> &[TableRef] {
        &self.shared_rows
    }

    pub fn add_shared_table(&mut self, table: TableRef) {
        self.shared_rows.push(table);
    }

    /// Whether a delta row exists only because this transaction locked its original in a data file.
    pub fn is_lock_copy(&self, row: (u32, u64)) -> bool {
        self.lock_copies.contains(&row)
    }

    pub fn add_lock_copy(&mut self, row: (u32, u64)) {
        self.lock_copies.insert(row);
    }

    /// Whether the transaction can hold this lock without exceeding `limit` entries in the lock manager.
    pub fn has_room_for_file_lock(&self, hash: u64, limit: usize) -> bool {
        self.file_locks.len() < limit || self.file_locks.contains(&hash)
    }

    pub fn add_file_lock(&mut self, hash: u64) {
        self.file_locks.insert(hash);
    }

    /// Whether the transaction has read a cold table at REPEATABLE READ or SERIALIZABLE.
    pub fn has_pinned_heads(&self) -> bool {
        !self.heads.is_empty()
    }

    /// The version in which each table is read at REPEATABLE READ or SERIALIZABLE.
    pub fn versions(&self) -> &[(TableRef, Version)] {
        &self.versions
    }

    pub fn pin_version(&mut self, choice: (TableRef, Version)) {
        self.versions.push(choice);
    }

    /// How much the transaction has written to each delta.
    pub fn delta_writes(&self) -> &[(pg_sys::Oid, Amount)] {
        &self.gathered
    }

    /// The drains that the transaction has performed.
    pub fn drains(&self) -> &[Drain] {
        &self.drains
    }

    pub fn add_drain(&mut self, drain: Drain) {
        self.drains.push(drain);
    }

    /// Forgets the drains and the delta bypass of an aborted subtransaction. Its children have higher IDs.
    pub fn abort_subxact(&mut self, id: u32) {
        self.drains.retain(|drain| drain.subxact < id);
        self.straight = None;
    }

    pub fn holds_lock(&self, table: &TableRef) -> bool {
        self.locked.contains(table)
    }

    /// In a transaction with one snapshot: the Iceberg snapshot in which a table was read first, if it was.
    pub fn head_of(&self, table: &TableRef) -> Option<Option<i64>> {
        self.heads.iter().find(|(known, _)| known == table).map(|(_, head)| *head)
    }

    /// Statements of this transaction that may have changed a table.
    pub fn changes_of(&self, table: &TableRef) -> u32 {
        self.changes_before(table, u32::MAX)
    }

    /// Those of them that a snapshot with this command ID sees.
    pub fn changes_before(&self, table: &TableRef, command: u32) -> u32 {
        let changes = self.dirty.iter().filter(|dirty| dirty.table == *table).flat_map(|dirty| &dirty.visible_from);
        self.raw_writes + changes.filter(|from| **from <= command).count() as u32
    }
}

/// A cold table that a transaction has changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Dirty {
    pub table: TableRef,
    pub write: Write,
    /// For each change, the lowest command ID of a snapshot that sees it.
    pub visible_from: Vec<u32>,
}

/// What a transaction changed in a cold table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Write {
    /// Nothing that a reader of an older state would miss: rows that nobody reads yet, or its columns.
    Unseen,
    /// Rows that are read.
    Rows,
    /// Rows that PostgreSQL has as well until it commits.
    Drained,
}

/// Why a transaction with cold writes cannot commit any more.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Doom {
    /// What came before a savepoint that was rolled back to cannot be repeated.
    Savepoint,
    /// The engine, or the session with it, was lost with uncommitted writes in it.
    Lost,
    /// A statement failed inside the engine, which took earlier writes of the transaction with it.
    Failed,
}

impl Doom {
    pub fn error(self) -> Error {
        match self {
            Self::Savepoint => Error::refused(
                sqlstate::FEATURE_NOT_SUPPORTED,
                "coldfront: cold rows that were written before a savepoint are lost, because it was rolled back to after a write to a cold table",
                "Retry the transaction without rolling back a part of it, or with the savepoint before its first cold write.",
            ),
            Self::Lost => Error::EngineLost {
                cause:
                    "The engine ended while this transaction held cold rows or a snapshot in it; nothing of it is kept."
                        .into(),
            },
            Self::Failed => Error::refused(
                sqlstate::FEATURE_NOT_SUPPORTED,
                "coldfront: an earlier statement on a cold table failed and took this transaction's cold writes with it",
                "Roll back the transaction; cold writes cannot continue after an error that was caught.",
            ),
        }
    }
}

/// Rows of a delta, and their size.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Amount {
    pub rows: u64,
    pub bytes: u64,
}

impl Amount {
    pub fn add(&mut self, other: Self) {
        self.rows += other.rows;
        self.bytes += other.bytes;
    }

    /// Whether it is time to drain, however young the rows are.
    pub fn is_much(self) -> bool {
        let is_over = |most: Option<u64>, amount| most.is_some_and(|most| amount >= most);
        gucs::drain_every().is_some()
            && (is_over(gucs::drain_rows(), self.rows) || is_over(gucs::drain_bytes(), self.bytes))
    }
}

/// A drain under way, with what it will have settled.
#[derive(Debug, Clone, Copy)]
pub struct Drain {
    /// Subtransaction that does it.
    pub subxact: u32,
    /// It found rows.
    pub has_moved: bool,
    pub relation: u32,
    pub at: i64,
    pub amount: Amount,
    pub wanted: u64,
}
