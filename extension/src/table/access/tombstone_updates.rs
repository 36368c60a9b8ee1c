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

use std::ptr::null_mut;

use pgrx::{
    itemptr, pg_guard,
    pg_sys::{self, ItemPointer, ItemPointerData, LockWaitPolicy, Relation, TupleTableSlot},
};

use crate::{
    delta::{
        row_identity,
        stubs::{Stub, Stubs},
    },
    error::OrRaise,
    pg::{internals, memory::in_temporary_context, xact},
    table::{lake::Lake, originals::heap},
};

/// The TID by which heap marks a row that has moved to another partition.
pub fn moved() -> ItemPointerData {
    let mut at = ItemPointerData::default();
    itemptr::item_pointer_set_all(&mut at, pg_sys::InvalidBlockNumber, pg_sys::MovedPartitionsOffsetNumber as u16);
    at
}

/// What a statement is about to do to a row of the heap part.
#[repr(C)]
#[derive(Clone, Copy)]
pub struct HeapChange {
    /// Another transaction has locked the key, and the statement must not wait.
    pub is_blocked: bool,
    /// A tombstone may refer to this version of the row by `hash`, and must be updated after the change.
    pub affects_tombstone: bool,
    /// The change removes the row's key, on which others may hold FOR KEY SHARE locks through the tombstone.
    ends_key_locks: bool,
    hash: i64,
    /// The table may have equal rows, which only their TIDs tell apart.
    is_keyless: bool,
    at: ItemPointerData,
}

impl HeapChange {
    fn is_at(&self, successor: ItemPointerData) -> bool {
        !self.is_keyless || itemptr::item_pointer_get_both(successor) == itemptr::item_pointer_get_both(self.at)
    }

    fn tombstones(&self, stubs: &Stubs) -> Vec<Stub> {
        stubs.with_key_locks(self.hash, |successor| self.is_at(successor))
    }
}

/// Runs before a row of the heap part is deleted, locked exclusively or replaced by `new`, which may be null. If that takes
/// its key away, it waits for those who have locked the key on a cold version. It takes no lock, so that they can go on.
#[pg_guard]
pub unsafe extern "C-unwind" fn prepare_change(
    table: Relation,
    at: ItemPointer,
    new: *mut TupleTableSlot,
    wait: LockWaitPolicy::Type,
) -> HeapChange {
    // SAFETY: the table is open, and `at` is valid.
    let (lake, tid) = unsafe { (Lake::of(table).or_raise(), *at) };
    let without_tombstone = HeapChange {
        is_blocked: false,
        affects_tombstone: false,
        ends_key_locks: false,
        hash: 0,
        is_keyless: false,
        at: tid,
    };
    // A tombstone is as old as its successor, so none can appear for this row later. Most updates need not lock the delta.
    let has_no_tombstone =
        |lake: &Lake| new.is_null() && Stubs::with(lake.delta, pg_sys::RowShareLock, Stubs::has_no_pages);
    let Some(lake) = lake.filter(|lake| !has_no_tombstone(lake)) else { return without_tombstone };
    // The drain of a hot tier finds the newest version of a cold row only through its tombstone.
    // SAFETY: `new` has the table's row type.
    let returns_to_lake = lake.keeps_hot_rows
        && !new.is_null()
        && (lake.drains_new_rows() || lake.upper_bound.is_some_and(|cutoff| unsafe { cutoff.is_above(new) }));
    // SAFETY: the table is open, and `at` is a row of its heap part.
    if !new.is_null() && !returns_to_lake && unsafe { row_identity::is_kept(table, tid, new) } {
        return without_tombstone;
    }
    // SAFETY: as above.
    in_temporary_context(|| unsafe {
        let slot = pg_sys::table_slot_create(table, null_mut());
        let fetch = || heap!(tuple_fetch_row_version(table, at, &raw mut pg_sys::SnapshotAnyData, slot));
        let old = pg_sys::ffi::pg_guard_ffi_boundary(fetch).then(|| row_identity::of(table, slot));
        pg_sys::ExecDropSingleTupleTableSlot(slot);
        let new = (!new.is_null()).then(|| row_identity::of(table, new));
        let affects_tombstone = |old: &row_identity::Identity| {
            returns_to_lake || old.key.is_empty() || new.as_ref().is_none_or(|new| new.hash != old.hash)
        };
        let Some(old) = old.filter(affects_tombstone) else { return without_tombstone };
        let heap_change =
            HeapChange { affects_tombstone: true, hash: old.hash, is_keyless: old.key.is_empty(), ..without_tombstone };
        if lake.keeps_hot_rows && !lake.holds_rows() {
            if Stubs::with(lake.delta, pg_sys::RowShareLock, |stubs| stubs.with_key_locks(old.hash, |_| true))
                .is_empty()
            {
                return without_tombstone;
            }
            // The row may be above the cutoff now, but a drain would remove its tombstone.
            lake.lock_rows().or_raise();
        }
        if new.is_some_and(|new| new.key == old.key) {
            return heap_change;
        }
        let tombstones = Stubs::with(lake.delta, pg_sys::RowShareLock, |stubs| heap_change.tombstones(stubs));
        let mut others: Vec<_> = tombstones.iter().flat_map(Stub::holders).collect();
        others.retain(|xid| !pg_sys::TransactionIdIsCurrentTransactionId(*xid));
        let is_blocked = !others.is_empty() && wait != LockWaitPolicy::LockWaitBlock;
        others.into_iter().filter(|_| !is_blocked).for_each(xact::wait_for);
        HeapChange { is_blocked, ends_key_locks: !tombstones.is_empty(), ..heap_change }
    })
}

/// Runs once the row is changed or locked. It keeps further key locks out, and waits for those that were taken meanwhile.
/// Returns false instead of blocking if `wait` says so.
#[pg_guard]
pub unsafe extern "C-unwind" fn end_key_locks(table: Relation, change: HeapChange, wait: LockWaitPolicy::Type) -> bool {
    let exclude = |stubs: &Stubs| change.tombstones(stubs).into_iter().all(|stub| stubs.exclude_key_locks(stub, wait));
    // SAFETY: the table is open.
    let lake = change.ends_key_locks.then(|| unsafe { Lake::of(table) }.or_raise()).flatten();
    lake.is_none_or(|lake| in_temporary_context(|| Stubs::with(lake.delta, pg_sys::RowShareLock, exclude)))
}

/// Runs after a row of the heap part has been updated or deleted. If the row replaces a cold row, the tombstone of that one
/// is pointed at `new`, which is the next version, or null after a deletion.
#[pg_guard]
pub unsafe extern "C-unwind" fn update_tombstone(
    table: Relation,
    change: HeapChange,
    new: *mut TupleTableSlot,
    moves: bool,
    command: u32,
) {
    // SAFETY: the table is open, and `new` is null or a stored row of it.
    in_temporary_context(|| unsafe {
        let Some(lake) = Lake::of(table).or_raise() else { return };
        end_key_locks(table, change, LockWaitPolicy::LockWaitBlock);
        let successor = (!new.is_null()).then(|| ((*new).tts_tid, row_identity::of(table, new).hash));
        let successor = successor.or(moves.then(|| (moved(), 0)));
        // VACUUM FULL and a restore leave tombstones whose successors are stale. Any of those can stand for the row.
        let rank = |at| match change.is_at(at) {
            true => Some(0),
            false => (identity_at(table, at) != Some(change.hash)).then_some(1),
        };
        Stubs::with(lake.delta, pg_sys::RowExclusiveLock, |stubs| {
            stubs.update_successor(change.hash, rank, successor, command)
        });
    });
}

/// Returns the identity of the current row at a TID in the heap part, which need not exist.
unsafe fn identity_at(table: Relation, mut at: ItemPointerData) -> Option<i64> {
    // SAFETY: the table is open, and only a block that it has is read.
    unsafe {
        let blocks = pg_sys::RelationGetNumberOfBlocksInFork(table, pg_sys::ForkNumber::MAIN_FORKNUM);
        let slot = pg_sys::table_slot_create(table, null_mut());
        let is_found = itemptr::item_pointer_get_both(at).0 < blocks
            && xact::with_newest_snapshot(|snapshot| internals::fetch_stored(table, &raw mut at, snapshot, slot));
        let hash = is_found.then(|| row_identity::of(table, slot).hash);
        pg_sys::ExecDropSingleTupleTableSlot(slot);
        hash
    }
}
