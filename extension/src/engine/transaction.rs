//! What the current transaction has done to cold tables. Modules outside `engine` use its methods, not its fields.

use std::cell::Cell;

use coldfront_core::ident::TableRef;
use pgrx::pg_sys;

use super::version::Version;
use crate::gucs;

/// The columns of a table when the transaction first told the engine of it.
pub struct KnownColumns {
    pub(super) table: TableRef,
    /// The other transactions that had changed them by then, and that the transaction's snapshot does not see.
    pub(super) writers: Vec<pg_sys::TransactionId>,
    /// Whether a rollback may have released the lock on the table since the columns were last compared.
    pub(super) may_be_outdated: bool,
}

/// A number that the process never uses twice.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Generation(u64);

impl Default for Generation {
    fn default() -> Self {
        thread_local! {
            static NEXT: Cell<u64> = const { Cell::new(0) };
        }
        Self(NEXT.replace(NEXT.get() + 1))
    }
}

/// Identifies a state of an Iceberg table that has changes of this transaction, and therefore no committed snapshot.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct OwnState(Generation, u32);

/// What the current transaction did in the engine.
#[derive(Default)]
pub struct Transaction {
    /// Whether the engine must be told when the transaction ends.
    pub(super) used: bool,
    /// The number of requests that have changed the lake. The engine keeps the same count.
    pub(super) writes: u32,
    /// This changes when writes are undone, after which others take their numbers.
    pub(super) generation: Generation,
    /// The tables that the transaction has created in the lake.
    pub(super) created: Vec<TableRef>,
    /// The created tables that it has dropped again.
    pub(super) dropped: Vec<TableRef>,
    /// Whether a request has failed or was interrupted. The engine may have completed it, so it must be undone.
    pub(super) has_failed_request: bool,
    /// For each write by raw SQL, which may have changed any table, the lowest command ID of a snapshot that sees it. They ascend.
    pub(super) raw_writes: Vec<u32>,
    /// The tables changed so far. Scans of them must see uncommitted rows.
    pub(super) dirty: Vec<Dirty>,
    /// The tables whose changed rows lie beyond the cutoff.
    pub(super) unseen: Vec<TableRef>,
    /// The tables that this database takes over from its original.
    pub(super) taken_over: Vec<TableRef>,
    /// Tables whose write lock is held.
    locked: Vec<TableRef>,
    /// The tables on the write path `wal` in which rows may have been changed or locked.
    rows_locked: Vec<TableRef>,
    /// The tables among `rows_locked` that COMMIT drains: those that other servers write, and real tables on the path `lake`.
    shared_rows: Vec<TableRef>,
    /// The Iceberg snapshot in which each table was first read, at REPEATABLE READ or SERIALIZABLE.
    pub(super) heads: Vec<(TableRef, Option<i64>)>,
    /// The version in which each table is read, at REPEATABLE READ or SERIALIZABLE.
    pub(super) versions: Vec<(TableRef, Version)>,
    /// The tables that the engine was told of, at REPEATABLE READ or SERIALIZABLE.
    pub(super) known_columns: Vec<KnownColumns>,
    /// Whether the engine was lost while it held writes or the snapshot of this transaction.
    pub(super) is_doomed: bool,
    /// The highest number of an input that the engine was asked to write to data files while it arrives.
    pub(super) last_staged_input: u64,
    /// The engine has prepared a commit and waits to hear whether PostgreSQL commits too.
    pub(super) prepared: bool,
    /// The amount written to each delta.
    delta_writes: Vec<(pg_sys::Oid, Amount)>,
    /// The drains that the transaction has performed.
    drains: Vec<Drain>,
    /// Snapshots whose executor has ended.
    pub(super) released: Vec<u64>,
    /// Inputs that the engine has yet to be told to free.
    pub(super) closed_inputs: Vec<u64>,
}

impl Transaction {
    /// Counts what a statement wrote to a delta.
    pub fn add_delta_write(&mut self, delta: pg_sys::Oid, written: Amount) {
        match self.delta_writes.iter_mut().find(|(known, _)| *known == delta) {
            Some((_, amount)) => amount.add(written),
            None if written != Amount::default() => self.delta_writes.push((delta, written)),
            None => {}
        }
    }

    /// Whether COMMIT may have to drain a table.
    pub fn owes_drain(&self) -> bool {
        !self.shared_rows.is_empty() && !self.delta_writes.is_empty()
    }

    /// Records that the engine must be told when the transaction ends.
    pub fn mark_used(&mut self) {
        self.used = true;
    }

    /// The number of statements that have changed the lake.
    pub fn write_count(&self) -> u32 {
        self.writes
    }

    pub fn has_raw_writes(&self) -> bool {
        !self.raw_writes.is_empty()
    }

    /// Whether raw SQL has written something that a command does not see.
    pub fn has_raw_writes_after(&self, command: u32) -> bool {
        self.raw_writes.last().is_some_and(|from| *from > command)
    }

    /// Whether the engine holds changes that COMMIT must send to the lake.
    pub fn needs_commit(&self) -> bool {
        self.used && self.writes > 0
    }

    /// Records that the engine has prepared a commit and awaits PostgreSQL's outcome.
    pub fn mark_prepared(&mut self) {
        self.writes = 0;
        self.used = false;
        self.prepared = true;
    }

    pub fn has_prepared_commit(&self) -> bool {
        self.prepared
    }

    /// Prevents the transaction from committing.
    pub fn doom(&mut self) {
        self.is_doomed = true;
    }

    /// The tables that the transaction has changed in the lake.
    pub fn dirty(&self) -> &[Dirty] {
        &self.dirty
    }

    /// Whether the transaction has created the table in the lake.
    pub fn has_created(&self, table: &TableRef) -> bool {
        self.created.contains(table) && !self.has_dropped(table)
    }

    /// Whether the transaction has dropped a table that it created.
    pub fn has_dropped(&self, table: &TableRef) -> bool {
        self.dropped.contains(table)
    }

    /// Declares that the rows written to the table lie beyond its cutoff, where no query reads them.
    pub fn mark_unseen(&mut self, table: TableRef) {
        self.unseen.push(table);
    }

    /// Whether the transaction's changes to the lake depend on a cutoff.
    pub fn has_unseen(&self) -> bool {
        !self.unseen.is_empty()
    }

    pub fn mark_taken_over(&mut self, table: TableRef) {
        self.taken_over.push(table);
    }

    pub fn takes_over(&self, table: &TableRef) -> bool {
        self.taken_over.contains(table)
    }

    /// Returns what the transaction may have changed in a table that the engine reports as changed.
    pub fn write_to(&self, table: &TableRef) -> Write {
        let known = self.dirty.iter().find(|dirty| dirty.table == *table).map_or(Write::Rows, |dirty| dirty.write);
        if self.has_raw_writes() { known.max(Write::Rows) } else { known }
    }

    /// Whether changes of the table go directly to the lake even on the write path `wal`.
    pub fn bypasses_delta(&self, table: &TableRef) -> bool {
        self.unseen.contains(table)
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

    pub fn remove_row_lock(&mut self, table: &TableRef) {
        self.rows_locked.retain(|locked| locked != table);
    }

    /// The tables among [`Self::row_locks`] that other servers also write.
    pub fn shared_tables(&self) -> &[TableRef] {
        &self.shared_rows
    }

    pub fn add_shared_table(&mut self, table: TableRef) {
        self.shared_rows.push(table);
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
        &self.delta_writes
    }

    /// The drains that the transaction has performed.
    pub fn drains(&self) -> &[Drain] {
        &self.drains
    }

    pub fn add_drain(&mut self, drain: Drain) {
        self.drains.push(drain);
    }

    /// Forgets the drains of an aborted subtransaction. Its children have higher IDs.
    pub fn abort_subxact(&mut self, id: u32) {
        self.drains.retain(|drain| drain.subxact < id);
        self.known_columns.iter_mut().for_each(|known| known.may_be_outdated = true);
    }

    pub fn holds_lock(&self, table: &TableRef) -> bool {
        self.locked.contains(table)
    }

    /// Returns the Iceberg snapshot in which a table was first read, at REPEATABLE READ or SERIALIZABLE.
    pub fn head_of(&self, table: &TableRef) -> Option<Option<i64>> {
        self.heads.iter().find(|(known, _)| known == table).map(|(_, head)| *head)
    }

    /// Returns the number of the transaction's statements that may have changed a table.
    pub fn changes_of(&self, table: &TableRef) -> u32 {
        self.changes_before(table, u32::MAX)
    }

    /// Returns the state of a table in the engine's write transaction, if that may have changed it.
    pub fn own_state(&self, table: &TableRef) -> Option<OwnState> {
        Some(self.changes_of(table)).filter(|changes| *changes > 0).map(|changes| OwnState(self.generation, changes))
    }

    /// Whether a snapshot with this command ID sees all changes of a table among the first `writes`, of which there is one at
    /// least. The write lock has then kept other transactions from changing that state.
    pub fn sees_state_after(&self, table: &TableRef, writes: u32, command: u32) -> bool {
        self.dirty.iter().find(|dirty| dirty.table == *table).is_some_and(|dirty| {
            let count = dirty.counts.partition_point(|count| *count <= writes);
            count > 0 && dirty.visible_from[..count].iter().all(|from| *from <= command)
        })
    }

    /// Like [`Self::changes_before`], for a scan that began when the transaction had made `writes`, if that is known. A later
    /// change of the definition would make it read the latest state, with what others have committed since its snapshot.
    pub fn changes_seen(&self, table: &TableRef, command: u32, writes: Option<u32>) -> u32 {
        let own = self.dirty.iter().filter(|dirty| dirty.table == *table);
        let changes = own.flat_map(|dirty| dirty.visible_from.iter().zip(&dirty.counts));
        let later = changes.filter(|(from, count)| **from <= command && writes.is_some_and(|writes| **count > writes));
        self.changes_before(table, command) - later.count() as u32
    }

    /// Returns how many changes to a table are visible to a snapshot with this command ID.
    pub fn changes_before(&self, table: &TableRef, command: u32) -> u32 {
        let changes = self.dirty.iter().filter(|dirty| dirty.table == *table).flat_map(|dirty| &dirty.visible_from);
        (self.raw_writes.partition_point(|from| *from <= command) + changes.filter(|from| **from <= command).count())
            as u32
    }
}

/// A cold table that a transaction has changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Dirty {
    pub table: TableRef,
    pub write: Write,
    /// For each change, the lowest command ID of a snapshot that sees it.
    pub visible_from: Vec<u32>,
    /// For each change, the [`Transaction::write_count`] after it.
    pub counts: Vec<u32>,
}

/// What a transaction changed in a cold table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Write {
    /// The definition, or rows that no query reads yet. A reader of an older state misses nothing.
    Unseen,
    /// Rows that queries read.
    Rows,
    /// Rows that move between PostgreSQL and the lake.
    Drained,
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

    /// Whether it is time to drain, however young the rows are. The factor applies to `coldfront.drain_rows`.
    pub fn is_much(self, factor: u64) -> bool {
        let is_over = |most: Option<u64>, amount| most.is_some_and(|most| amount >= most);
        gucs::drain_every().is_some()
            && (is_over(gucs::drain_rows(), self.rows / factor) || is_over(gucs::drain_bytes(), self.bytes))
    }
}

/// An uncommitted drain, with the counters that its commit will reset.
#[derive(Debug, Clone, Copy)]
pub struct Drain {
    /// The subtransaction that performs the drain.
    pub subxact: u32,
    /// Whether the drain has changed the Iceberg table.
    pub has_moved: bool,
    /// The number of data files in which it has updated or deleted rows.
    pub changed_files: u64,
    pub relation: u32,
    pub at: i64,
    pub amount: Amount,
    pub wanted: u64,
    /// What the transaction itself had written to the delta before.
    pub own_writes: Amount,
}
