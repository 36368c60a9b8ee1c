//! Keeps the tombstone of an updated cold row in step with the row's later versions in the heap part.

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
pub struct Departure {
    pub is_blocked: bool,
    /// The row loses the identity `hash`, which a tombstone may have.
    pub is_followed: bool,
    /// The row loses its key, which others can have locked on a tombstone.
    ends_key_locks: bool,
    hash: i64,
    /// The table may have equal rows, which only their places tell apart.
    is_keyless: bool,
    at: ItemPointerData,
}

impl Departure {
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
pub unsafe extern "C-unwind" fn depart(
    table: Relation,
    at: ItemPointer,
    new: *mut TupleTableSlot,
    wait: LockWaitPolicy::Type,
) -> Departure {
    // SAFETY: the table is open, and `at` is valid.
    let (lake, place) = unsafe { (Lake::of(table).or_raise(), *at) };
    let unnoticed = Departure {
        is_blocked: false,
        is_followed: false,
        ends_key_locks: false,
        hash: 0,
        is_keyless: false,
        at: place,
    };
    // A tombstone is as old as its successor, so none can appear for this row later. Most updates need not lock the delta.
    let has_no_tombstone =
        |lake: &Lake| new.is_null() && Stubs::with(lake.delta, pg_sys::RowShareLock, Stubs::has_no_pages);
    let Some(lake) = lake.filter(|lake| !has_no_tombstone(lake)) else { return unnoticed };
    // The drain of a hot tier finds the newest version of a cold row only through its tombstone.
    // SAFETY: `new` has the table's row type.
    let returns_to_lake = lake.keeps_hot_rows
        && !new.is_null()
        && (lake.drains_new_rows() || lake.upper_bound.is_some_and(|cutoff| unsafe { cutoff.is_above(new) }));
    // SAFETY: the table is open, and `at` is a row of its heap part.
    if !new.is_null() && !returns_to_lake && unsafe { row_identity::is_kept(table, place, new) } {
        return unnoticed;
    }
    // SAFETY: as above.
    in_temporary_context(|| unsafe {
        let slot = pg_sys::table_slot_create(table, null_mut());
        let fetch = || heap!(tuple_fetch_row_version(table, at, &raw mut pg_sys::SnapshotAnyData, slot));
        let old = pg_sys::ffi::pg_guard_ffi_boundary(fetch).then(|| row_identity::of(table, slot));
        pg_sys::ExecDropSingleTupleTableSlot(slot);
        let new = (!new.is_null()).then(|| row_identity::of(table, new));
        let is_followed = |old: &row_identity::Identity| {
            returns_to_lake || old.key.is_empty() || new.as_ref().is_none_or(|new| new.hash != old.hash)
        };
        let Some(old) = old.filter(is_followed) else { return unnoticed };
        let departure = Departure { is_followed: true, hash: old.hash, is_keyless: old.key.is_empty(), ..unnoticed };
        if lake.keeps_hot_rows && !lake.holds_rows() {
            if Stubs::with(lake.delta, pg_sys::RowShareLock, |stubs| stubs.with_key_locks(old.hash, |_| true))
                .is_empty()
            {
                return unnoticed;
            }
            // The row may be above the cutoff now, but a drain would remove its tombstone.
            lake.lock_rows().or_raise();
        }
        if new.is_some_and(|new| new.key == old.key) {
            return departure;
        }
        let tombstones = Stubs::with(lake.delta, pg_sys::RowShareLock, |stubs| departure.tombstones(stubs));
        let mut others: Vec<_> = tombstones.iter().flat_map(Stub::holders).collect();
        others.retain(|xid| !pg_sys::TransactionIdIsCurrentTransactionId(*xid));
        let is_blocked = !others.is_empty() && wait != LockWaitPolicy::LockWaitBlock;
        others.into_iter().filter(|_| !is_blocked).for_each(xact::wait_for);
        Departure { is_blocked, ends_key_locks: !tombstones.is_empty(), ..departure }
    })
}

/// Runs once the row is changed or locked. It keeps further key locks out, and waits for those that were taken meanwhile.
/// Returns false instead of blocking if `wait` says so.
#[pg_guard]
pub unsafe extern "C-unwind" fn end_key_locks(table: Relation, from: Departure, wait: LockWaitPolicy::Type) -> bool {
    let exclude = |stubs: &Stubs| from.tombstones(stubs).into_iter().all(|stub| stubs.exclude_key_locks(stub, wait));
    // SAFETY: the table is open.
    let lake = from.ends_key_locks.then(|| unsafe { Lake::of(table) }.or_raise()).flatten();
    lake.is_none_or(|lake| in_temporary_context(|| Stubs::with(lake.delta, pg_sys::RowShareLock, exclude)))
}

/// Runs after a row of the heap part has lost its identity. `new` is its next version, or null.
#[pg_guard]
pub unsafe extern "C-unwind" fn follow(
    table: Relation,
    from: Departure,
    new: *mut TupleTableSlot,
    moves: bool,
    command: u32,
) {
    // SAFETY: the table is open, and `new` is null or a stored row of it.
    in_temporary_context(|| unsafe {
        let Some(lake) = Lake::of(table).or_raise() else { return };
        end_key_locks(table, from, LockWaitPolicy::LockWaitBlock);
        let successor = (!new.is_null()).then(|| ((*new).tts_tid, row_identity::of(table, new).hash));
        let successor = successor.or(moves.then(|| (moved(), 0)));
        // VACUUM FULL and a restore leave tombstones whose successors are stale. Any of those can stand for the row.
        let rank = |at| match from.is_at(at) {
            true => Some(0),
            false => (identity_at(table, at) != Some(from.hash)).then_some(1),
        };
        Stubs::with(lake.delta, pg_sys::RowExclusiveLock, |stubs| stubs.follow(from.hash, rank, successor, command));
    });
}

/// Returns the identity of the current row at a place in the heap part, which need not exist.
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
