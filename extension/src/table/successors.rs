//! Keeps the tombstone of an updated cold row in step with the row's later versions in the heap part.

use std::ptr::null_mut;

use pgrx::{
    itemptr, pg_guard,
    pg_sys::{self, ItemPointer, ItemPointerData, LockWaitPolicy, Relation, TupleTableSlot},
};

use super::{cold_row::in_temporary_context, lake::Lake, method::heap};
use crate::{
    delta::{row_identity, stubs::Stubs},
    error::OrRaise,
    pg::{internals, xact},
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
    hash: i64,
    /// The table may have equal rows, which only their places tell apart.
    is_keyless: bool,
    at: ItemPointerData,
}

/// Runs before a row of the heap part is deleted, locked exclusively or replaced by `new`, which may be null. If that takes
/// its key away, it waits for those who have locked the key on a cold version.
#[pg_guard]
pub unsafe extern "C-unwind" fn depart(
    table: Relation,
    at: ItemPointer,
    new: *mut TupleTableSlot,
    wait: LockWaitPolicy::Type,
) -> Departure {
    let unnoticed = Departure { is_blocked: false, is_followed: false, hash: 0, is_keyless: false, at: moved() };
    // SAFETY: the table is open, and `at` is a row of its heap part.
    in_temporary_context(|| unsafe {
        let Some(lake) = Lake::of(table).or_raise() else { return unnoticed };
        let slot = pg_sys::table_slot_create(table, null_mut());
        let fetch = || heap!(tuple_fetch_row_version(table, at, &raw mut pg_sys::SnapshotAnyData, slot));
        let old = pg_sys::ffi::pg_guard_ffi_boundary(fetch).then(|| row_identity::of(table, slot));
        pg_sys::ExecDropSingleTupleTableSlot(slot);
        // The drain of a hot tier finds the newest version of a cold row only through its tombstone.
        let returns_to_lake =
            lake.keeps_hot_rows && !new.is_null() && lake.upper_bound.is_some_and(|cutoff| cutoff.is_above(new));
        let new = (!new.is_null()).then(|| row_identity::of(table, new));
        let is_followed = |old: &row_identity::Identity| {
            returns_to_lake || old.key.is_empty() || new.as_ref().is_none_or(|new| new.hash != old.hash)
        };
        let Some(old) = old.filter(is_followed) else { return unnoticed };
        let keeps_key = old.key.is_empty() || new.is_some_and(|new| new.key == old.key);
        let is_blocked = !keeps_key
            && !Stubs::with(lake.delta, pg_sys::RowShareLock, |stubs| stubs.await_key_sharers(old.hash, wait));
        Departure { is_blocked, is_followed: true, hash: old.hash, is_keyless: old.key.is_empty(), at: *at }
    })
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
        let successor = (!new.is_null()).then(|| ((*new).tts_tid, row_identity::of(table, new).hash));
        let successor = successor.or(moves.then(|| (moved(), 0)));
        // VACUUM FULL and a restore leave tombstones whose successors are stale. Any of those can stand for the row.
        let rank = |at| match !from.is_keyless
            || itemptr::item_pointer_get_both(at) == itemptr::item_pointer_get_both(from.at)
        {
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
