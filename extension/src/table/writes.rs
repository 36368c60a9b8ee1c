//! The callbacks that fetch, lock, insert, update and delete rows by TID.
//!
//! A row of the heap part is heap's business. A cold row is locked and removed through its stub, and its new version goes
//! to the heap part. The callbacks without `#[pg_guard]` let heap's errors pass, so they hold no value with a destructor.

use std::ptr::null_mut;

use coldfront_core::sqlstate;
use pgrx::{
    itemptr, pg_guard,
    pg_sys::{
        self, ItemPointer, ItemPointerData, LockTupleMode, LockWaitPolicy, Relation, Snapshot, TM_FailureData,
        TM_Result, TupleTableSlot,
    },
};

use super::{
    cold_row::{ColdRow, in_temporary_context, is_visible},
    index_routine, keys,
    lake::Lake,
    method::heap,
    old_rows, statement, tid,
};
use crate::{
    catalog::real_tables,
    convert::storable,
    delta::{row_identity, stubs::Stubs},
    error::{Error, OrRaise},
    pg::{internals, xact},
    txn::row_sender::ModifyKind,
};

fn blocking(waits: bool) -> LockWaitPolicy::Type {
    if waits { LockWaitPolicy::LockWaitBlock } else { LockWaitPolicy::LockWaitSkip }
}

/// The TID by which heap marks a row that has moved to another partition.
fn moved() -> ItemPointerData {
    let mut at = ItemPointerData::default();
    itemptr::item_pointer_set_all(&mut at, pg_sys::InvalidBlockNumber, pg_sys::MovedPartitionsOffsetNumber as u16);
    at
}

pub unsafe extern "C-unwind" fn fetch(
    table: Relation,
    at: ItemPointer,
    snapshot: Snapshot,
    slot: *mut TupleTableSlot,
) -> bool {
    // SAFETY: the arguments are those of the callback.
    unsafe {
        if tid::is_cold(*at) {
            fetch_cold(table, at, snapshot, slot)
        } else {
            heap!(tuple_fetch_row_version(table, at, snapshot, slot))
        }
    }
}

#[pg_guard]
pub(super) unsafe extern "C-unwind" fn fetch_cold(
    table: Relation,
    at: ItemPointer,
    snapshot: Snapshot,
    slot: *mut TupleTableSlot,
) -> bool {
    // SAFETY: the table is open, and the slot has its row type.
    unsafe {
        let id = tid::row(*at).ok_or_else(|| old_rows::not_locked((*table).rd_id)).or_raise();
        let is_found = (*snapshot).snapshot_type == pg_sys::SnapshotType::SNAPSHOT_ANY
            || Lake::of(table).or_raise().is_some_and(|lake| is_visible(&lake, id, snapshot));
        if is_found {
            old_rows::fetch((*table).rd_id, id, slot).or_raise();
        }
        is_found
    }
}

/// ON CONFLICT asks this about the row that it has found in the newest state. Which rows an older state has is not known,
/// so all count as invisible, and the statement fails with 40001.
#[pg_guard]
pub unsafe extern "C-unwind" fn satisfies(table: Relation, slot: *mut TupleTableSlot, snapshot: Snapshot) -> bool {
    // SAFETY: the slot holds a row of the open table. The boundary turns an ERROR into an unwinding panic.
    unsafe {
        if !tid::is_cold((*slot).tts_tid) {
            return pg_sys::ffi::pg_guard_ffi_boundary(|| heap!(tuple_satisfies_snapshot(table, slot, snapshot)));
        }
        let found = Lake::of(table).or_raise().zip(tid::row((*slot).tts_tid));
        found.is_some_and(|(lake, id)| lake.is_seen_by(snapshot).or_raise() && is_visible(&lake, id, snapshot))
    }
}

pub unsafe extern "C-unwind" fn is_valid(scan: pg_sys::TableScanDesc, at: ItemPointer) -> bool {
    // SAFETY: the arguments are those of the callback.
    unsafe { tid::is_cold(*at) || heap!(tuple_tid_valid(scan, at)) }
}

/// Follows a row to the version that the scan's snapshot sees, for WHERE CURRENT OF.
#[pg_guard]
pub unsafe extern "C-unwind" fn latest(scan: pg_sys::TableScanDesc, at: ItemPointer) {
    // SAFETY: the scan has an open table and a registered snapshot.
    unsafe {
        if let Some(lake) = Lake::of((*scan).rs_rd).or_raise() {
            if !lake.holds_rows() {
                old_rows::not_locked(lake.table).raise();
            }
            if tid::is_cold(*at) {
                let id = old_rows::to_change(lake.table, *at).or_raise();
                let stub =
                    Stubs::with(lake.delta, pg_sys::AccessShareLock, |stubs| stubs.find(id, (*scan).rs_snapshot));
                *at =
                    stub.and_then(|stub| stub.tombstone?.successor).filter(|next| !tid::is_cold(*next)).unwrap_or(*at);
            }
        }
        if !tid::is_cold(*at) {
            pg_sys::heap_get_latest_tid(scan, at);
        }
    }
}

/// Hands new rows to the statement's bulk write, and returns how many of them it has taken. `batch` is null, or the argument
/// of [`insert_many`] that `slots` is a part of.
#[pg_guard]
unsafe extern "C-unwind" fn collect_rows(
    table: Relation,
    slots: *const *mut TupleTableSlot,
    count: usize,
    command: u32,
    batch: *const *mut TupleTableSlot,
) -> usize {
    // SAFETY: the table is open, and `slots` has `count` rows of its type.
    unsafe {
        let Some(lake) = Lake::of(table).or_raise() else { return 0 };
        let Some(collector) = statement::collector((table, &lake), ModifyKind::Insert, command, false).or_raise()
        else {
            return 0;
        };
        lake.lock_to_insert(table, statement::is_running()).or_raise();
        lake.count(0, 0);
        let mut collector = collector.borrow_mut();
        let take = |slot: &&*mut TupleTableSlot| {
            collector.is_open() && {
                let added =
                    collector.add(0, Some(**slot)).inspect_err(|_| internals::blame_copied_row(table, batch, *slot));
                added.map_err(|error| error.on_relation(&lake.cold.relation)).or_raise();
                (***slot).tts_tableOid = lake.table;
                true
            }
        };
        std::slice::from_raw_parts(slots, count).iter().take_while(take).count()
    }
}

/// Hands the change of a cold row to the statement's bulk write, and returns whether it has taken it. `new` is null for a
/// DELETE.
#[pg_guard]
unsafe extern "C-unwind" fn collect_change(
    table: Relation,
    at: ItemPointer,
    new: *mut TupleTableSlot,
    command: u32,
) -> bool {
    // SAFETY: the table is open, and `new` is null or a row of its type.
    unsafe {
        let kind = if new.is_null() { ModifyKind::Delete } else { ModifyKind::Update };
        let Some(lake) = Lake::of(table).or_raise() else { return false };
        let Some(collector) = statement::collector((table, &lake), kind, command, false).or_raise() else {
            return false;
        };
        let (id, mut collector) = (old_rows::to_change(lake.table, *at).or_raise(), collector.borrow_mut());
        collector.lock(id).or_raise() && {
            lake.count(0, 0);
            new.as_mut().into_iter().for_each(|new| new.tts_tableOid = lake.table);
            let added = collector.add(id, (!new.is_null()).then_some(new));
            added.map_err(|error| error.on_relation(&lake.cold.relation)).or_raise();
            true
        }
    }
}

/// Validates and counts new rows, and prepares the indexes into which the executor inserts them next.
#[pg_guard]
unsafe extern "C-unwind" fn before_write(
    table: Relation,
    slots: *const *mut TupleTableSlot,
    count: usize,
    batch: *const *mut TupleTableSlot,
) {
    // SAFETY: the table is open, and `slots` has `count` rows of its type.
    unsafe {
        let lake = Lake::of(table).or_raise();
        // A hot tier accepts any row, because nothing forces it into the lake.
        let is_rewritten_hot_tier = || real_tables::keeps_hot_rows((*(*table).rd_rel).relrewrite);
        let count =
            if lake.as_ref().map_or_else(is_rewritten_hot_tier, |lake| lake.keeps_hot_rows) { 0 } else { count };
        let check = |slot: &*mut TupleTableSlot| {
            storable::check(table, *slot).inspect_err(|_| internals::blame_copied_row(table, batch, slot)).or_raise()
        };
        let bytes = in_temporary_context(|| std::slice::from_raw_parts(slots, count).iter().map(check).sum());
        if let Some(lake) = lake {
            lake.lock_to_insert(table, statement::is_running()).or_raise();
            lake.count(count as u64, bytes);
        }
        keys::forget_unchanged();
        index_routine::prepare(table);
    }
}

pub unsafe extern "C-unwind" fn insert(
    table: Relation,
    slot: *mut TupleTableSlot,
    command: u32,
    options: i32,
    bulk: *mut pg_sys::BulkInsertStateData,
) {
    // SAFETY: the arguments are passed on unchanged.
    unsafe {
        if collect_rows(table, &raw const slot, 1, command, null_mut()) == 0 {
            before_write(table, &raw const slot, 1, null_mut());
            heap!(tuple_insert(table, slot, command, options, bulk));
        }
    }
}

pub unsafe extern "C-unwind" fn insert_speculative(
    table: Relation,
    slot: *mut TupleTableSlot,
    command: u32,
    options: i32,
    bulk: *mut pg_sys::BulkInsertStateData,
    token: u32,
) {
    // SAFETY: the arguments are passed on unchanged.
    unsafe {
        before_write(table, &raw const slot, 1, null_mut());
        heap!(tuple_insert_speculative(table, slot, command, options, bulk, token));
    }
}

pub unsafe extern "C-unwind" fn insert_many(
    table: Relation,
    slots: *mut *mut TupleTableSlot,
    count: i32,
    command: u32,
    options: i32,
    bulk: *mut pg_sys::BulkInsertStateData,
) {
    // SAFETY: the arguments are passed on unchanged.
    unsafe {
        let (batch, taken) = (slots, collect_rows(table, slots, count as usize, command, slots));
        if let (slots, count @ 1..) = (slots.add(taken), count - taken as i32) {
            before_write(table, slots, count as usize, batch);
            heap!(multi_insert(table, slots, count, command, options, bulk));
        }
    }
}

/// What a statement is about to do to a row of the heap part.
#[repr(C)]
#[derive(Clone, Copy)]
struct Departure {
    is_blocked: bool,
    /// The row loses the identity `hash`, which a tombstone may have.
    is_followed: bool,
    hash: i64,
    /// The table may have equal rows, which only their places tell apart.
    is_keyless: bool,
    at: ItemPointerData,
}

/// Runs before a row of the heap part is deleted, locked exclusively or replaced by `new`, which may be null. If that takes
/// its key away, it waits for those who have locked the key on a cold version.
#[pg_guard]
unsafe extern "C-unwind" fn depart(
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
unsafe extern "C-unwind" fn follow(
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

#[allow(clippy::too_many_arguments, reason = "PostgreSQL defines the signature")]
pub unsafe extern "C-unwind" fn update(
    table: Relation,
    at: ItemPointer,
    new: *mut TupleTableSlot,
    command: u32,
    snapshot: Snapshot,
    crosscheck: Snapshot,
    waits: bool,
    failure: *mut TM_FailureData,
    mode: *mut LockTupleMode::Type,
    indexes: *mut pg_sys::TU_UpdateIndexes::Type,
) -> TM_Result::Type {
    // SAFETY: the arguments are those of the callback.
    unsafe {
        if tid::is_cold(*at) && crosscheck.is_null() && collect_change(table, at, new, command) {
            (*mode, *indexes) = (LockTupleMode::LockTupleExclusive, pg_sys::TU_UpdateIndexes::TU_None);
            return TM_Result::TM_Ok;
        }
        before_write(table, &raw const new, 1, null_mut());
        let result = if tid::is_cold(*at) {
            *indexes = pg_sys::TU_UpdateIndexes::TU_All;
            update_cold(table, at, new, command, crosscheck, waits, failure, mode)
        } else {
            let departure = depart(table, at, new, blocking(waits));
            if departure.is_blocked {
                return TM_Result::TM_BeingModified;
            }
            let result =
                heap!(tuple_update(table, at, new, command, snapshot, crosscheck, waits, failure, mode, indexes));
            if result == TM_Result::TM_Ok && departure.is_followed {
                follow(table, departure, new, false, command);
            }
            result
        };
        if result == TM_Result::TM_Ok && *mode == LockTupleMode::LockTupleNoKeyExclusive {
            keys::note_unchanged((*table).rd_id, (*new).tts_tid);
        }
        result
    }
}

#[pg_guard]
#[allow(clippy::too_many_arguments, reason = "these are the arguments of the callback")]
unsafe extern "C-unwind" fn update_cold(
    table: Relation,
    at: ItemPointer,
    new: *mut TupleTableSlot,
    command: u32,
    crosscheck: Snapshot,
    waits: bool,
    failure: *mut TM_FailureData,
    mode: *mut LockTupleMode::Type,
) -> TM_Result::Type {
    // SAFETY: the arguments are those of the callback. The boundaries turn an ERROR into an unwinding panic.
    unsafe {
        ColdRow::with(table, *at, |row, stubs| {
            let identity = row_identity::of(table, new);
            let keeps_key = identity.key == row.identity.key;
            *mode = if keeps_key { LockTupleMode::LockTupleNoKeyExclusive } else { LockTupleMode::LockTupleExclusive };
            let stub = match row.lock(stubs, (*mode, blocking(waits)), crosscheck, failure) {
                Ok(stub) => stub,
                Err(result) => return result,
            };
            match row.copy_for_decoding(table, command) {
                // The copy has no index entries that a HOT update could share.
                Some((mut copy, later)) => internals::without_hot_updates(table, || {
                    let (copy, none) = (&raw mut copy, null_mut());
                    pg_sys::ffi::pg_guard_ffi_boundary(|| {
                        heap!(tuple_update(table, copy, new, later, none, none, true, failure, &mut 0, &mut 0));
                    });
                }),
                None => pg_sys::ffi::pg_guard_ffi_boundary(|| heap!(tuple_insert(table, new, command, 0, null_mut()))),
            }
            row.remove(table, stubs, stub, Some(((*new).tts_tid, identity.hash)), command);
            TM_Result::TM_Ok
        })
    }
}

#[allow(clippy::too_many_arguments, reason = "PostgreSQL defines the signature")]
pub unsafe extern "C-unwind" fn delete(
    table: Relation,
    at: ItemPointer,
    command: u32,
    snapshot: Snapshot,
    crosscheck: Snapshot,
    waits: bool,
    failure: *mut TM_FailureData,
    moves: bool,
) -> TM_Result::Type {
    // SAFETY: the arguments are those of the callback.
    unsafe {
        if tid::is_cold(*at) && crosscheck.is_null() && !moves && collect_change(table, at, null_mut(), command) {
            TM_Result::TM_Ok
        } else if tid::is_cold(*at) {
            delete_cold(table, at, command, crosscheck, waits, failure, moves)
        } else {
            let departure = depart(table, at, null_mut(), blocking(waits));
            if departure.is_blocked {
                return TM_Result::TM_BeingModified;
            }
            count_deletion(table);
            let result = heap!(tuple_delete(table, at, command, snapshot, crosscheck, waits, failure, moves));
            if result == TM_Result::TM_Ok && departure.is_followed {
                follow(table, departure, null_mut(), moves, command);
            }
            result
        }
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn count_deletion(table: Relation) {
    // SAFETY: the table is open.
    if let Some(lake) = unsafe { Lake::of(table) }.or_raise() {
        lake.count((!lake.keeps_hot_rows).into(), 0);
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn delete_cold(
    table: Relation,
    at: ItemPointer,
    command: u32,
    crosscheck: Snapshot,
    waits: bool,
    failure: *mut TM_FailureData,
    moves: bool,
) -> TM_Result::Type {
    // SAFETY: the arguments are those of the callback.
    unsafe {
        ColdRow::with(table, *at, |row, stubs| {
            let stub = match row.lock(stubs, (LockTupleMode::LockTupleExclusive, blocking(waits)), crosscheck, failure)
            {
                Ok(stub) => stub,
                Err(result) => return result,
            };
            if let Some((mut copy, later)) = row.copy_for_decoding(table, command) {
                pg_sys::heap_delete(table, &raw mut copy, later, null_mut(), true, failure, moves);
            }
            row.remove(table, stubs, stub, moves.then(|| (moved(), 0)), command);
            TM_Result::TM_Ok
        })
    }
}

#[allow(clippy::too_many_arguments, reason = "PostgreSQL defines the signature")]
pub unsafe extern "C-unwind" fn lock(
    table: Relation,
    at: ItemPointer,
    snapshot: Snapshot,
    slot: *mut TupleTableSlot,
    command: u32,
    mode: LockTupleMode::Type,
    wait: LockWaitPolicy::Type,
    flags: u8,
    failure: *mut TM_FailureData,
) -> TM_Result::Type {
    // SAFETY: the arguments are those of the callback. The statement's snapshot keeps a successor from being removed.
    unsafe {
        // A subscription that has scanned for a row locks a copy of the slot, which has lost the TID but not the tuple.
        if (*at).ip_posid == pg_sys::InvalidOffsetNumber {
            *at = stored_tid(slot);
        }
        let is_cold = tid::is_cold(*at);
        if is_cold {
            let follows = u32::from(flags) & pg_sys::TUPLE_LOCK_FLAG_FIND_LAST_VERSION != 0;
            let result = lock_cold(table, at, slot, mode, wait, follows, failure);
            if result != TM_Result::TM_Updated || !follows {
                return result;
            }
            *at = (*failure).ctid;
        }
        if mode == LockTupleMode::LockTupleExclusive && depart(table, at, null_mut(), wait).is_blocked {
            return TM_Result::TM_WouldBlock;
        }
        let result = heap!(tuple_lock(table, at, snapshot, slot, command, mode, wait, flags, failure));
        (*failure).traversed |= is_cold;
        result
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn stored_tid(slot: *mut TupleTableSlot) -> ItemPointerData {
    // SAFETY: the slot holds a heap tuple.
    unsafe { (*pg_sys::ExecFetchSlotHeapTuple(slot, false, null_mut())).t_self }
}

#[pg_guard]
unsafe extern "C-unwind" fn lock_cold(
    table: Relation,
    at: ItemPointer,
    slot: *mut TupleTableSlot,
    mode: LockTupleMode::Type,
    wait: LockWaitPolicy::Type,
    follows: bool,
    failure: *mut TM_FailureData,
) -> TM_Result::Type {
    // SAFETY: the arguments are those of the callback.
    unsafe {
        ColdRow::with(table, *at, |row, stubs| {
            // Heap's error for NOWAIT would name the delta.
            let policy = if wait == LockWaitPolicy::LockWaitError { LockWaitPolicy::LockWaitSkip } else { wait };
            let result =
                row.lock(stubs, (mode, policy), null_mut(), failure).map_or_else(|result| result, |_| TM_Result::TM_Ok);
            if result == TM_Result::TM_WouldBlock && policy != wait {
                let name = crate::pg::catalog::schema_and_name(row.lake.table).1;
                Error::value("55P03", format!("could not obtain lock on row in relation \"{name}\"")).raise();
            }
            if result == TM_Result::TM_Updated && follows && tid::is_cold((*failure).ctid) {
                let message = "tuple to be locked was already moved to another partition due to concurrent update";
                Error::value(sqlstate::SERIALIZATION_FAILURE, message).raise();
            }
            old_rows::fetch(row.lake.table, row.id, slot).or_raise();
            result
        })
    }
}
