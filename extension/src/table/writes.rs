//! The callbacks that fetch, lock, insert, update and delete rows by TID.
//!
//! A row of the heap part is heap's business. A cold row is locked and removed through its stub, and its new version goes
//! to the heap part. The callbacks without `#[pg_guard]` let heap's errors pass, so they hold no value with a destructor.

use std::{ptr::null_mut, rc::Rc};

use coldfront_core::sqlstate;
use pgrx::{
    PgMemoryContexts, itemptr, pg_guard,
    pg_sys::{
        self, ItemPointer, ItemPointerData, LockTupleMode, LockWaitPolicy, Relation, Snapshot, TM_FailureData,
        TM_Result, TupleTableSlot,
    },
};

use super::{keys, lake::Lake, method::heap, old_rows, storable, tid};
use crate::{
    delta::stubs::{Lock, Stub, Stubs, Tombstone},
    error::{Error, OrRaise},
    pg::{internals, io, xact},
};

/// Runs `f` in a memory context of its own. The executor calls these callbacks in one that lasts for the whole statement.
pub(super) fn in_temporary_context<T>(f: impl FnOnce() -> T) -> T {
    // SAFETY: the callers return no pointer into the context.
    unsafe { PgMemoryContexts::new("coldfront row").switch_to(|_| f()) }
}

/// Whether a snapshot sees a cold row that is known to be in its state of the lake. A dirty snapshot learns for whom to
/// wait.
pub(super) unsafe fn is_visible(lake: &Lake, id: u64, snapshot: Snapshot) -> bool {
    // SAFETY: the snapshot is valid. The fields that a dirty snapshot has as output are only written in such a snapshot.
    unsafe {
        let (is_dirty, none) =
            ((*snapshot).snapshot_type == pg_sys::SnapshotType::SNAPSHOT_DIRTY, pg_sys::InvalidTransactionId);
        let stub =
            in_temporary_context(|| Stubs::with(lake.delta, pg_sys::AccessShareLock, |stubs| stubs.find(id, snapshot)));
        let is_removed = stub.is_some_and(|stub| stub.tombstone.is_some());
        if is_dirty {
            let writer = match stub {
                Some(_) if is_removed => (*snapshot).xmin,
                Some(_) => (*snapshot).xmax,
                None => none,
            };
            ((*snapshot).xmin, (*snapshot).xmax, (*snapshot).speculativeToken) = (none, writer, 0);
            return !is_removed || writer != none;
        }
        !is_removed
    }
}

/// A cold row that the executor has read for a write.
struct ColdRow {
    lake: Rc<Lake>,
    id: u64,
    at: ItemPointerData,
    slot: *mut TupleTableSlot,
    key: Vec<u8>,
}

impl ColdRow {
    /// Runs `f` with the row and the table's stubs.
    unsafe fn with<T>(table: Relation, at: ItemPointerData, f: impl FnOnce(&Self, &Stubs) -> T) -> T {
        // SAFETY: the table is open, and the slot lives in the temporary context.
        in_temporary_context(|| unsafe {
            let lake = Lake::of(table).or_raise().ok_or_else(|| old_rows::not_locked((*table).rd_id)).or_raise();
            let (id, slot) =
                (old_rows::to_change(lake.table, at).or_raise(), pg_sys::table_slot_create(table, null_mut()));
            old_rows::fetch(lake.table, id, slot).or_raise();
            let row = Self { key: keys::image(table, slot), lake, id, at, slot };
            let result = Stubs::with(row.lake.delta, pg_sys::RowExclusiveLock, |stubs| f(&row, stubs));
            pg_sys::ExecDropSingleTupleTableSlot(slot);
            result
        })
    }

    fn key_hash(&self) -> i64 {
        io::hash(&self.key) as i64
    }

    /// Locks the row, or describes the obstacle as heap would. `crosscheck` is a snapshot that must see the row, or null.
    unsafe fn lock(
        &self,
        stubs: &Stubs,
        (mode, wait): (LockTupleMode::Type, LockWaitPolicy::Type),
        crosscheck: Snapshot,
        failure: *mut TM_FailureData,
    ) -> Result<Stub, TM_Result::Type> {
        // SAFETY: `failure` is the caller's output, and the snapshot is valid unless it is null.
        unsafe {
            *failure = TM_FailureData { ctid: self.at, ..Default::default() };
            match stubs.lock(self.id, self.key_hash(), mode, wait) {
                Lock::Held(_) if !crosscheck.is_null() && !self.lake.is_seen_by(crosscheck).or_raise() => {
                    Err(TM_Result::TM_Updated)
                }
                Lock::Held(stub) => Ok(stub),
                Lock::WouldBlock => Err(TM_Result::TM_WouldBlock),
                Lock::Changed(Tombstone { successor, xid, own_command }) => {
                    ((*failure).ctid, (*failure).xmax) = (successor.unwrap_or(self.at), xid);
                    (*failure).cmax = own_command.unwrap_or(u32::MAX);
                    Err(match (own_command, successor) {
                        (Some(_), _) => TM_Result::TM_SelfModified,
                        (None, Some(_)) => TM_Result::TM_Updated,
                        (None, None) => TM_Result::TM_Deleted,
                    })
                }
            }
        }
    }

    /// For logical decoding, inserts the row into the heap part without announcing it. Returns the TID of the copy and a
    /// command that can change it.
    unsafe fn copy_for_decoding(&self, table: Relation, command: u32) -> Option<(ItemPointerData, u32)> {
        // SAFETY: the slot has the table's row type. The next command is marked as used, so that later snapshots follow it.
        unsafe {
            if pg_sys::wal_level < pg_sys::WalLevel::WAL_LEVEL_LOGICAL as i32 {
                return None;
            }
            let copy = pg_sys::ExecCopySlotHeapTuple(self.slot);
            pg_sys::heap_insert(table, copy, command, pg_sys::HEAP_INSERT_NO_LOGICAL as i32, null_mut());
            if xact::writing_command() == command {
                xact::see_last_command();
                xact::writing_command();
            }
            Some(((*copy).t_self, command + 1))
        }
    }

    unsafe fn remove(
        &self,
        table: Relation,
        stubs: &Stubs,
        stub: Stub,
        successor: Option<ItemPointerData>,
        command: u32,
    ) {
        unsafe extern "C-unwind" {
            /// `storage/predicate.h`; not part of the generated bindings.
            fn CheckForSerializableConflictIn(table: Relation, at: ItemPointer, block: pg_sys::BlockNumber);
        }
        // SAFETY: the table is open, and the boundary turns an ERROR into an unwinding panic.
        unsafe {
            pg_sys::ffi::pg_guard_ffi_boundary(|| {
                CheckForSerializableConflictIn(table, null_mut(), pg_sys::InvalidBlockNumber)
            });
        }
        stubs.remove_row(self.id, self.key_hash(), stub, successor, command);
        self.lake.count(1, 0);
    }
}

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

/// Validates and counts new rows, and prepares the indexes into which the executor inserts them next.
#[pg_guard]
unsafe extern "C-unwind" fn before_write(table: Relation, slots: *const *mut TupleTableSlot, count: usize) {
    // SAFETY: the table is open, and `slots` has `count` rows of its type.
    unsafe {
        let check = |slot: &*mut TupleTableSlot| storable::check(table, *slot).or_raise();
        let bytes = in_temporary_context(|| std::slice::from_raw_parts(slots, count).iter().map(check).sum());
        if let Some(lake) = Lake::of(table).or_raise() {
            lake.count(count as u64, bytes);
        }
        keys::prepare_indexes(table);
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
        before_write(table, &raw const slot, 1);
        heap!(tuple_insert(table, slot, command, options, bulk));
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
        before_write(table, &raw const slot, 1);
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
        before_write(table, slots, count as usize);
        heap!(multi_insert(table, slots, count, command, options, bulk));
    }
}

/// Runs before a row of the heap part is deleted, locked exclusively or replaced by `new`, which may be null. If that takes
/// its key away, it waits for those who have locked the key on a cold version. Returns false if it would have to wait.
#[pg_guard]
unsafe extern "C-unwind" fn release_key(
    table: Relation,
    at: ItemPointer,
    new: *mut TupleTableSlot,
    wait: LockWaitPolicy::Type,
) -> bool {
    // SAFETY: the table is open, and `at` is a row of its heap part.
    in_temporary_context(|| unsafe {
        let Some(lake) = Lake::of(table).or_raise() else { return true };
        let old = pg_sys::table_slot_create(table, null_mut());
        let fetch = || heap!(tuple_fetch_row_version(table, at, &raw mut pg_sys::SnapshotAnyData, old));
        let key = if pg_sys::ffi::pg_guard_ffi_boundary(fetch) { keys::image(table, old) } else { Vec::new() };
        pg_sys::ExecDropSingleTupleTableSlot(old);
        key.is_empty()
            || (!new.is_null() && keys::image(table, new) == key)
            || Stubs::with(lake.delta, pg_sys::RowShareLock, |stubs| {
                stubs.await_key_sharers(io::hash(&key) as i64, wait)
            })
    })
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
        before_write(table, &raw const new, 1);
        let result = if tid::is_cold(*at) {
            *indexes = pg_sys::TU_UpdateIndexes::TU_All;
            update_cold(table, at, new, command, crosscheck, waits, failure, mode)
        } else if release_key(table, at, new, blocking(waits)) {
            heap!(tuple_update(table, at, new, command, snapshot, crosscheck, waits, failure, mode, indexes))
        } else {
            TM_Result::TM_BeingModified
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
            let keeps_key = keys::image(table, new) == row.key;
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
            row.remove(table, stubs, stub, Some((*new).tts_tid), command);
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
        if tid::is_cold(*at) {
            delete_cold(table, at, command, crosscheck, waits, failure, moves)
        } else if release_key(table, at, null_mut(), blocking(waits)) {
            count_deletion(table);
            heap!(tuple_delete(table, at, command, snapshot, crosscheck, waits, failure, moves))
        } else {
            TM_Result::TM_BeingModified
        }
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn count_deletion(table: Relation) {
    // SAFETY: the table is open.
    if let Some(lake) = unsafe { Lake::of(table) }.or_raise() {
        lake.count(1, 0);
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
            row.remove(table, stubs, stub, moves.then(moved), command);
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
        let is_cold = tid::is_cold(*at);
        if is_cold {
            let follows = u32::from(flags) & pg_sys::TUPLE_LOCK_FLAG_FIND_LAST_VERSION != 0;
            let result = lock_cold(table, at, slot, mode, wait, follows, failure);
            if result != TM_Result::TM_Updated || !follows {
                return result;
            }
            *at = (*failure).ctid;
        }
        if mode == LockTupleMode::LockTupleExclusive && !release_key(table, at, null_mut(), wait) {
            return TM_Result::TM_WouldBlock;
        }
        let result = heap!(tuple_lock(table, at, snapshot, slot, command, mode, wait, flags, failure));
        (*failure).traversed |= is_cold;
        result
    }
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
