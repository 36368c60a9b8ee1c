//! Keeps the tombstone of an updated cold row in step with the row's later versions in the heap part.
//!
//! An UPDATE of a cold row leaves a tombstone in the delta and a new version in the heap part. The tombstone refers to
//! that version, its *successor*, by TID and by [identity](row_identity). If a second UPDATE changed the key and left
//! the tombstone alone, nothing would connect the two once the first version had been pruned.
//!
//! The tombstone also carries the FOR KEY SHARE locks that were taken on the cold row. Suppose that one transaction has
//! locked a cold parent row for a foreign key, and another has updated a column outside the key. Heap sees no lock of
//! the first transaction on the new version, and would let a third one delete the parent.
//!
//! [`prepare_change`] therefore runs before heap's routine and waits for such locks, and [`update_tombstone`] runs
//! after it.

use pgrx::{
    itemptr, pg_guard,
    pg_sys::{self, ItemPointerData, LockWaitPolicy},
};

use crate::{
    delta::{
        row_identity,
        stubs::{Stub, Stubs},
        successors::HeapRow,
    },
    error::OrRaise,
    pg::{
        handles::{OwnedSlot, Rel, Slot, Snapshot, TupleHeader},
        internals,
        memory::in_temporary_context,
        xact,
    },
    table::lake::Lake,
};

/// The TID by which heap marks a row that has moved to another partition.
pub fn moved() -> ItemPointerData {
    crate::pg::tuples::pointer(pg_sys::InvalidBlockNumber, pg_sys::MovedPartitionsOffsetNumber as u16)
}

/// What a statement is about to do to a row of the heap part.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct HeapChange {
    /// Another transaction has locked the key, and the statement must not wait.
    pub is_blocked: bool,
    /// A tombstone may refer to this version of the row, and must be updated after the change.
    pub affects_tombstone: bool,
    /// The change removes the row's key, on which others may hold FOR KEY SHARE locks through the tombstone.
    ends_key_locks: bool,
    row: HeapRow,
}

/// Runs before a row of the heap part is deleted, locked exclusively or replaced by `new`. If that takes
/// its key away, it waits for those who have locked the key on a cold version. It takes no lock, so that they can go on.
#[pg_guard]
pub extern "C-unwind" fn prepare_change(
    table: Rel<'_>,
    at: ItemPointerData,
    new: Option<Slot<'_>>,
    wait: LockWaitPolicy::Type,
) -> HeapChange {
    let lake = Lake::of(table).or_raise();
    let without_tombstone = HeapChange {
        is_blocked: false,
        affects_tombstone: false,
        ends_key_locks: false,
        row: HeapRow {
            at,
            xmin: pg_sys::InvalidTransactionId,
            is_frozen: false,
            hash: 0,
            is_unique: false,
            has_key: false,
        },
    };
    // A tombstone is as old as its successor, so none can appear for this row later. Most updates need not lock the delta.
    let has_no_tombstone =
        |lake: &Lake| new.is_none() && Stubs::with(lake.delta, pg_sys::RowShareLock, |stubs| stubs.has_no_pages());
    let Some(lake) = lake.filter(|lake| !has_no_tombstone(lake)) else { return without_tombstone };
    // The drain of a hot tier finds the newest version of a cold row only through its tombstone.
    let is_due = |new| lake.drains_new_rows() || lake.upper_bound.is_some_and(|cutoff| cutoff.is_above(new));
    let returns_to_lake = lake.keeps_hot_rows && new.is_some_and(is_due);
    if !returns_to_lake && new.is_some_and(|new| row_identity::is_kept(table, at, new)) {
        return without_tombstone;
    }
    let describe = || {
        let old = stored_identity(table, at, Snapshot::any());
        let new = new.map(|new| row_identity::of(table, new));
        // Only their TIDs tell equal rows apart, so the tombstone follows each change of a row that may have an equal.
        let affects_tombstone = |(old, _): &(row_identity::Identity, _)| {
            returns_to_lake || !old.is_unique || new.as_ref().is_none_or(|new| new.hash != old.hash)
        };
        let Some((old, header)) = old.filter(affects_tombstone) else { return without_tombstone };
        let (xmin, is_frozen) = (header.xmin, header.is_frozen());
        let row =
            HeapRow { at, xmin, is_frozen, hash: old.hash, is_unique: old.is_unique, has_key: !old.key.is_empty() };
        let heap_change = HeapChange { affects_tombstone: true, row, ..without_tombstone };
        if lake.keeps_hot_rows && !lake.holds_rows() {
            if !Stubs::with(lake.delta, pg_sys::RowShareLock, |stubs| stubs.may_refer_to(row)) {
                return without_tombstone;
            }
            // The row may be above the cutoff now, but a drain would remove its tombstone.
            lake.lock_rows().or_raise();
        }
        if new.is_some_and(|new| new.key == old.key) {
            return heap_change;
        }
        let tombstones = Stubs::with(lake.delta, pg_sys::RowShareLock, |stubs| stubs.with_key_locks(row));
        let mut others: Vec<_> = tombstones.iter().flat_map(Stub::holders).collect();
        others.retain(|xid| !xact::is_own(*xid));
        let is_blocked = !others.is_empty() && wait != LockWaitPolicy::LockWaitBlock;
        others.into_iter().filter(|_| !is_blocked).for_each(xact::wait_for);
        HeapChange { is_blocked, ends_key_locks: !tombstones.is_empty(), ..heap_change }
    };
    // SAFETY: a change has only numbers.
    unsafe { in_temporary_context(describe) }
}

/// Runs once the row is changed or locked. It keeps further key locks out, and waits for those that were taken meanwhile.
/// Returns false instead of blocking if `wait` says so.
#[pg_guard]
pub extern "C-unwind" fn end_key_locks(table: Rel<'_>, change: HeapChange, wait: LockWaitPolicy::Type) -> bool {
    let exclude =
        |stubs: &Stubs| stubs.with_key_locks(change.row).into_iter().all(|stub| stubs.exclude_key_locks(stub, wait));
    let lake = change.ends_key_locks.then(|| Lake::of(table).or_raise()).flatten();
    // SAFETY: the answer is a boolean.
    lake.is_none_or(|lake| unsafe { in_temporary_context(|| Stubs::with(lake.delta, pg_sys::RowShareLock, exclude)) })
}

/// Runs after a row of the heap part has been updated or deleted. If the row replaces a cold row, the tombstone of that one
/// is pointed at `new`, which is the next version, or `None` after a deletion.
#[pg_guard]
pub extern "C-unwind" fn update_tombstone(
    table: Rel<'_>,
    change: HeapChange,
    new: Option<Slot<'_>>,
    moves: bool,
    command: u32,
) {
    let update = || {
        let Some(lake) = Lake::of(table).or_raise() else { return };
        end_key_locks(table, change, LockWaitPolicy::LockWaitBlock);
        let successor = new.map(|new| (new.tid(), row_identity::of(table, new).hash));
        let successor = successor.or(moves.then(|| (moved(), 0)));
        // VACUUM FULL and a restore leave tombstones whose successors are stale. Any of those can stand for the row.
        let is_stale = |at| identity_at(table, at) != Some(change.row.hash);
        Stubs::with(lake.delta, pg_sys::RowExclusiveLock, |stubs| {
            stubs.update_successor(change.row, is_stale, successor, command)
        });
    };
    // SAFETY: only the delta keeps anything of this work.
    unsafe { in_temporary_context(update) };
}

/// Returns the identity of the current row at a TID in the heap part, which need not exist.
fn identity_at(table: Rel<'_>, at: ItemPointerData) -> Option<i64> {
    if itemptr::item_pointer_get_both(at).0 >= table.blocks() {
        return None;
    }
    xact::with_newest_snapshot(|snapshot| stored_identity(table, at, snapshot)).map(|(identity, _)| identity.hash)
}

/// Returns the identity of a row, and its header.
fn stored_identity(
    table: Rel<'_>,
    at: ItemPointerData,
    snapshot: Snapshot<'_>,
) -> Option<(row_identity::Identity, TupleHeader)> {
    let row = OwnedSlot::for_table(table);
    // SAFETY: the slot was made for this table.
    unsafe { internals::fetch_stored(table, at, snapshot, row.get()) }
        .then(|| (row_identity::of(table, row.get()), row.get().header()))
}
