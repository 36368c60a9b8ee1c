//! Keeps the `xmin` of the rows that have moved to the lake most recently, in `coldfront.row_version`.
//!
//! Data files have no column for it. Without these entries, a drain between an application's SELECT and its
//! `UPDATE … WHERE xmin = $1` would change the row's version, and the UPDATE would match nothing.
//!
//! An entry pairs the hash of a row's values with its transaction, so it does not depend on where the row is. A tuple holds
//! a run of entries, and has a number that grows with each entry. A table's greatest number therefore also tells whether
//! rows have left its heap part. The locks of a drain serialize the writers of a table's entries.

use pgrx::pg_sys;

use super::{heap_part, row_identity};
use crate::{
    error::Result,
    pg::{
        catalog,
        handles::{Field, Rel, Slot, Snapshot, Tuple},
        index, inval,
        scans::{Key, KeyScan},
        sequence, xact,
    },
};

/// The number of entries that each table keeps.
const KEPT: usize = 1 << 16;
const ENTRY_BYTES: usize = 12;
/// Four tuples of this size fit into a page.
const RUN_BYTES: usize = 160 * ENTRY_BYTES;
const INDEX_COLUMNS: [usize; 2] = [0, 1];
/// Attribute numbers.
const RELATION: i16 = 1;
const NUMBER: i16 = 2;
const FIRST_MOVER: i16 = 3;
const VERSIONS: i16 = 4;
/// A cutover blocks its table, so it reads at most this many blocks.
const PARTITION_BLOCKS_MAX: u32 = 1024;

/// The hash of a row's values, and its `xmin`.
pub type Entry = (u64, u32);

/// The entries of the rows that one write sends to the lake.
#[derive(Default)]
pub struct Moved {
    bytes: Vec<u8>,
    /// Some rows have no entry, so that an older entry could be mistaken for theirs.
    is_incomplete: bool,
    /// The table gets other storage, in which any tuple may have the TID that another row had before.
    replaces_heap: bool,
}

/// The moves of a table's rows so far.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Moves {
    /// This grows with each move.
    number: i64,
    /// The lowest ID of a transaction that has moved rows, or zero if the heap has been replaced.
    first_mover: i64,
}

impl Moves {
    /// Whether a transaction may have reused the TID of a moved row. A tuple is not removed while a transaction is
    /// running that is older than the one that has deleted it.
    pub fn may_precede(self, xid: u32) -> bool {
        let next = xact::next_id() as i64;
        (1..next - self.first_mover).contains(&xid.wrapping_sub(self.first_mover as u32).into())
    }
}

struct Run {
    at: pg_sys::ItemPointerData,
    moves: Moves,
    bytes: Vec<u8>,
}

impl Moved {
    pub fn unknown() -> Self {
        Self { is_incomplete: true, ..Self::default() }
    }

    /// The tuples of a new heap were written before the transaction that records this.
    pub fn to_new_heap() -> Self {
        Self { replaces_heap: true, ..Self::unknown() }
    }

    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty() && !self.is_incomplete
    }

    pub fn add(&mut self, row: Slot<'_>, xmin: u32) {
        if self.bytes.len() == KEPT * ENTRY_BYTES {
            *self = Self::unknown();
        }
        if !self.is_incomplete {
            self.bytes.extend(row_identity::of_values(row).to_le_bytes().iter().chain(&xmin.to_le_bytes()));
        }
    }

    /// Adds a row that was read from a heap, with its own `xmin`.
    pub fn add_stored(&mut self, row: Slot<'_>) {
        self.add(row, row.header().xmin.into_inner());
    }

    /// Stores the entries, and removes the oldest ones.
    pub fn record(self, table: pg_sys::Oid) {
        let Some(store) = store() else { return };
        // A command cannot delete its own tuples.
        xact::see_last_command();
        catalog::with_relation(store, pg_sys::RowExclusiveLock, |store| {
            let current = Snapshot::including_own_changes();
            let newest = runs(store, table, i64::MAX, current, 1).pop();
            if newest.is_none() {
                forget_dropped_tables(store);
            }
            let added = if self.is_incomplete { KEPT + 1 } else { (self.bytes.len() / ENTRY_BYTES).max(1) };
            let last = newest.as_ref().map_or(0, |run| run.moves.number) + added as i64;
            let mover = if self.replaces_heap { 0 } else { xact::current_id() };
            let first_mover = mover.min(newest.as_ref().map_or(i64::MAX, |run| run.moves.first_mover));
            let mut bytes = self.bytes;
            if let Some(run) = newest.filter(|run| run.bytes.len() < RUN_BYTES && !self.is_incomplete) {
                store.delete_row(run.at);
                bytes.splice(..0, run.bytes);
            }
            for run in runs(store, table, last - KEPT as i64, current, usize::MAX) {
                store.delete_row(run.at);
            }
            for start in (0..bytes.len().max(1)).step_by(RUN_BYTES) {
                let end = bytes.len().min(start + RUN_BYTES);
                let number = last - ((bytes.len() - end) / ENTRY_BYTES) as i64;
                insert(store, table, Moves { number, first_mover }, &bytes[start..end]);
            }
        });
    }
}

/// Records the rows of heap partitions that become cold rows of a table. The caller has locked them all.
pub fn record_partitions(table: pg_sys::Oid, partitions: &[pg_sys::Oid]) -> Result<()> {
    let (mut moved, mut blocks) = (Moved::default(), 0_u32);
    for partition in partitions.iter().filter(|partition| catalog::relation_kind(**partition) == b'r') {
        catalog::with_relation(*partition, pg_sys::AccessShareLock, |partition| {
            let size = partition.blocks();
            blocks = blocks.saturating_add(size);
            if blocks > PARTITION_BLOCKS_MAX {
                moved = Moved::unknown();
                return Ok(());
            }
            xact::with_newest_snapshot(|snapshot| {
                heap_part::for_each(partition, snapshot, |row| {
                    moved.add_stored(row);
                    Ok(())
                })
            })
        })?;
    }
    moved.record(table);
    Ok(())
}

/// Returns the entries of a table that the active snapshot sees.
pub fn entries(table: pg_sys::Oid) -> Vec<Entry> {
    let entry = |bytes: &[u8]| {
        let (hash, xmin) = bytes.split_first_chunk()?;
        Some((u64::from_le_bytes(*hash), u32::from_le_bytes(*xmin.first_chunk()?)))
    };
    let runs = Snapshot::with_active(|snapshot| Some(newest_runs(table, snapshot?, usize::MAX))).unwrap_or_default();
    runs.iter().flat_map(|run| run.bytes.chunks(ENTRY_BYTES)).filter_map(entry).collect()
}

fn growth(relation: pg_sys::Oid, earlier: Snapshot<'_>, later: Snapshot<'_>) -> i64 {
    let number = |snapshot| newest_runs(relation, snapshot, 1).pop().map_or(0, |run| run.moves.number);
    number(later) - number(earlier)
}

/// Whether some of the rows that have moved between two snapshots have no entry in the later one.
pub fn have_gaps(table: pg_sys::Oid, earlier: Snapshot<'_>, later: Snapshot<'_>) -> bool {
    growth(table, earlier, later) > KEPT as i64
}

/// Counts a bulk write that has updated or deleted cold rows without leaving stubs in a delta. A delta has no entries, so its
/// number is free for that. The number of its sequence counts those that have deleted rows.
pub fn note_bulk_change(delta: pg_sys::Oid, deletes: bool) {
    Moved::default().record(delta);
    if deletes && let Some(sequence) = sequence::owned_by(delta) {
        Moved::default().record(sequence);
    }
}

/// Makes all rows of a table count as written by this transaction, which brings back files of older ones. A foreign table
/// has no other entries, so its entries hold the 64-bit IDs of such transactions.
pub fn note_rollback(table: pg_sys::Oid, foreign_table: pg_sys::Oid) {
    Moved::unknown().record(table);
    let mut bytes = xact::current_id().to_le_bytes().to_vec();
    bytes.resize(ENTRY_BYTES, 0);
    Moved { bytes, ..Moved::default() }.record(foreign_table);
}

pub fn last_rollback(foreign_table: pg_sys::Oid) -> Option<u64> {
    entries(foreign_table).into_iter().map(|(transaction, _)| transaction).max()
}

pub fn has_bulk_changes(delta: pg_sys::Oid, earlier: Snapshot<'_>, later: Snapshot<'_>) -> bool {
    growth(delta, earlier, later) > 0
}

pub fn has_bulk_deletions(delta: pg_sys::Oid, earlier: Snapshot<'_>, later: Snapshot<'_>) -> bool {
    sequence::owned_by(delta).is_some_and(|sequence| growth(sequence, earlier, later) > 0)
}

/// Returns the moves that the active snapshot sees, if there are any.
pub fn moves(table: pg_sys::Oid) -> Option<Moves> {
    let newest = Snapshot::with_active(|snapshot| {
        newest_runs(table, snapshot.unwrap_or(Snapshot::including_own_changes()), 1).pop()
    });
    newest.map(|run| run.moves)
}

/// Whether a table has entries that are committed or this transaction's.
pub fn are_recorded(table: pg_sys::Oid) -> bool {
    newest_runs(table, Snapshot::including_own_changes(), 1).iter().any(|run| !run.bytes.is_empty())
}

fn newest_runs(table: pg_sys::Oid, snapshot: Snapshot<'_>, limit: usize) -> Vec<Run> {
    let read = |store: Rel<'_>| runs(store, table, i64::MAX, snapshot, limit);
    store().map(|store| catalog::with_relation(store, pg_sys::AccessShareLock, read)).unwrap_or_default()
}

/// Returns the table of entries, which is missing until the extension has been updated from release 0.3.0.
fn store() -> Option<pg_sys::Oid> {
    Some(catalog::relation_oid("coldfront", "row_version")).filter(|oid| *oid != 0).map(Into::into)
}

/// Returns at most `limit` runs of a table whose numbers do not exceed `last`. The index has the newest first.
fn runs(store: Rel<'_>, table: pg_sys::Oid, last: i64, snapshot: Snapshot<'_>, limit: usize) -> Vec<Run> {
    let index = index::valid(store, &INDEX_COLUMNS).expect("the table of row versions has an index");
    let keys = [Key::oid(RELATION, table), Key::bigint_at_most(NUMBER, last)];
    let mut scan = KeyScan::untracked(store, Some(index), snapshot, &keys);
    let run = |tuple: Tuple<'_>| {
        let [number, first_mover] = [NUMBER, FIRST_MOVER].map(|column| tuple.number(column).unwrap_or(0));
        Run {
            at: tuple.tid(),
            moves: Moves { number, first_mover },
            bytes: tuple.bytes(VERSIONS).unwrap_or_default().to_vec(),
        }
    };
    std::iter::from_fn(|| scan.next().map(run)).take(limit).collect()
}

fn insert(store: Rel<'_>, table: pg_sys::Oid, moves: Moves, bytes: &[u8]) {
    let fields =
        [Field::number(table), Field::number(moves.number), Field::number(moves.first_mover), Field::Bytes(bytes)];
    let tuple = store.insert_tuple(&fields, xact::writing_command(), pg_sys::HEAP_INSERT_NO_LOGICAL);
    index::insert(store, &INDEX_COLUMNS, tuple);
}

/// Skips the tuples that another transaction is deleting too.
fn forget_dropped_tables(store: Rel<'_>) {
    let mut scan = KeyScan::begin(store, None, Some(Snapshot::including_own_changes()), &[]);
    // A table that was created and drained a moment ago may still be missing from the caches.
    inval::accept();
    while let Some(tuple) = scan.next() {
        if catalog::relation_kind(tuple.oid(RELATION)) == 0 {
            store.try_delete_tuple(tuple.tid(), xact::writing_command(), false);
        }
    }
}
