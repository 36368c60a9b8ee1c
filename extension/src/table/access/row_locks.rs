//! The callback that locks a row by TID, and follows a cold row to its newest version in the heap part.
//!
//! In a heap, `t_ctid` leads from an updated tuple to its next version. For a cold row, the first link of that chain is
//! its tombstone, and heap follows the rest. Without that link, a SELECT FOR UPDATE that had waited for an UPDATE of a
//! cold row would take the row for deleted, and skip it.
//!
//! It lets heap's errors pass, so it holds no value with a destructor.

use coldfront_core::sqlstate;
use pgrx::{
    itemptr::item_pointer_get_both,
    pg_guard,
    pg_sys::{
        self, ItemPointer, ItemPointerData, LockTupleMode, LockWaitPolicy, Relation, TM_FailureData, TM_Result,
        TupleTableSlot,
    },
};

use super::{
    cold_row::{ColdRow, set_xmax},
    old_rows, overtaken, statement,
    tombstone_updates::{end_key_locks, prepare_change},
};
use crate::{
    delta::{bulk, stubs::Stubs},
    error::{Error, OrRaise},
    pg::{
        catalog,
        handles::{Rel, Slot, Snapshot},
        internals, triggers, xact,
    },
    table::{lake::Lake, originals::heap, tid},
    txn::row_sender::ModifyKind,
};

#[allow(clippy::too_many_arguments, reason = "PostgreSQL defines the signature")]
pub unsafe extern "C-unwind" fn lock(
    table: Relation,
    at: ItemPointer,
    snapshot: pg_sys::Snapshot,
    slot: *mut TupleTableSlot,
    command: u32,
    mode: LockTupleMode::Type,
    wait: LockWaitPolicy::Type,
    flags: u8,
    failure: *mut TM_FailureData,
) -> TM_Result::Type {
    // Heap's error for NOWAIT would name the delta.
    let stub_wait = if wait == LockWaitPolicy::LockWaitError { LockWaitPolicy::LockWaitSkip } else { wait };
    // SAFETY: the arguments are those of the callback. The statement's snapshot keeps a successor from being removed.
    unsafe {
        let lock_in_heap = move || heap!(tuple_lock(table, at, snapshot, slot, command, mode, wait, flags, failure));
        let (table, slot, snapshot) = (Rel::new(table), Slot::new(slot), Snapshot::optional(snapshot));
        // A subscription that has scanned for a row locks a copy of the slot, which has lost the TID but not the tuple.
        if (*at).ip_posid == pg_sys::InvalidOffsetNumber {
            *at = stored_tid(slot);
        }
        if mode == LockTupleMode::LockTupleKeyShare && tid::is_cold(*at) && fetch_own_version(table, *at, slot) {
            *failure = TM_FailureData::default();
            return TM_Result::TM_Ok;
        }
        old_rows::follow_new_version(table, &mut *at);
        let is_cold = tid::is_cold(*at);
        let may_follow_key = mode == LockTupleMode::LockTupleKeyShare && xact::uses_transaction_snapshot();
        if is_cold && xact::uses_transaction_snapshot() {
            if may_follow_key && overtaken::lock_kept_key(table, *at, slot, stub_wait) {
                *failure = TM_FailureData::default();
                return TM_Result::TM_Ok;
            }
            overtaken::require_unmoved(table, *at);
        }
        if is_cold && wait == LockWaitPolicy::LockWaitBlock && lock_in_bulk(table, *at, slot, command, mode) {
            *failure = TM_FailureData::default();
            return TM_Result::TM_Ok;
        }
        if is_cold {
            match lock_cold(table, *at, snapshot, slot, mode, stub_wait, &mut *failure) {
                TM_Result::TM_WouldBlock => return would_block(table, wait),
                TM_Result::TM_Updated if u32::from(flags) & pg_sys::TUPLE_LOCK_FLAG_FIND_LAST_VERSION != 0 => {
                    *at = (*failure).ctid;
                    refuse_moved(*at);
                }
                result => return result,
            }
        }
        let heap_change =
            (mode == LockTupleMode::LockTupleExclusive).then(|| prepare_change(table, *at, None, stub_wait));
        if heap_change.is_some_and(|heap_change| heap_change.is_blocked) {
            return would_block(table, wait);
        }
        let result = lock_in_heap();
        if may_follow_key && result == TM_Result::TM_Updated && overtaken::lock_kept_key(table, *at, slot, stub_wait) {
            return TM_Result::TM_Ok;
        }
        if let Some(copy) = overtaken::stand_in(table, *at, result, &*failure) {
            return match lock_cold(table, copy, snapshot, slot, mode, stub_wait, &mut *failure) {
                TM_Result::TM_WouldBlock => would_block(table, wait),
                result => result,
            };
        }
        if let Some(heap_change) = heap_change.filter(|_| result == TM_Result::TM_Ok) {
            let heap_change =
                if (*failure).traversed { prepare_change(table, *at, None, stub_wait) } else { heap_change };
            if !end_key_locks(table, heap_change, stub_wait) {
                return would_block(table, wait);
            }
        }
        let is_own_successor = is_cold && result == TM_Result::TM_SelfModified && !(*failure).traversed;
        (*failure).traversed |= is_cold;
        if is_own_successor { own_changes(table, *at, slot, &mut *failure) } else { result }
    }
}

#[pg_guard]
extern "C-unwind" fn stored_tid(slot: Slot<'_>) -> ItemPointerData {
    // SAFETY: the tuple is valid as long as the slot holds it.
    unsafe { (*slot.heap_tuple()).t_self }
}

#[pg_guard]
extern "C-unwind" fn would_block(table: Rel<'_>, wait: LockWaitPolicy::Type) -> TM_Result::Type {
    if wait == LockWaitPolicy::LockWaitError {
        let name = catalog::schema_and_name(table.oid()).1;
        Error::value("55P03", format!("could not obtain lock on row in relation \"{name}\"")).raise();
    }
    TM_Result::TM_WouldBlock
}

#[pg_guard]
extern "C-unwind" fn refuse_moved(successor: ItemPointerData) {
    if overtaken::is_moved(successor) {
        let message = "tuple to be locked was already moved to another partition due to concurrent update";
        Error::value(sqlstate::SERIALIZATION_FAILURE, message).raise();
    }
}

/// Fetches a row if this transaction has updated it in a pending bulk write, whose lock then protects its key already.
#[pg_guard]
unsafe extern "C-unwind" fn fetch_own_version(table: Rel<'_>, at: ItemPointerData, slot: Slot<'_>) -> bool {
    let id = tid::row(at).filter(|id| bulk::is_staged(*id) && bulk::new_versions::includes(*id));
    // SAFETY: the executor has passed a slot of this table.
    id.inspect(|id| unsafe { old_rows::fetch(table.oid(), *id, slot) }.or_raise()).is_some()
}

/// Locks a row with the bulk write of its statement, if that takes locks in the same mode. PostgreSQL locks each row before
/// it fires BEFORE triggers, and a row with a stub could no longer bypass the heap part.
#[pg_guard]
unsafe extern "C-unwind" fn lock_in_bulk(
    table: Rel<'_>,
    at: ItemPointerData,
    slot: Slot<'_>,
    command: u32,
    mode: LockTupleMode::Type,
) -> bool {
    let Some(triggers) = triggers::of(table) else { return false };
    let kind = match mode {
        LockTupleMode::LockTupleNoKeyExclusive if triggers.trig_update_before_row => ModifyKind::Update,
        LockTupleMode::LockTupleExclusive if triggers.trig_delete_before_row => ModifyKind::Delete,
        _ => return false,
    };
    let lake = Lake::of(table).or_raise().filter(|lake| !lake.is_on_path_lake);
    let Some(collecting) = lake.and_then(|lake| statement::open_collector(&lake, kind, command)) else { return false };
    let id = old_rows::to_change(table.oid(), at).or_raise();
    let is_locked = collecting.collector.borrow_mut().lock(id).or_raise();
    if is_locked {
        // SAFETY: the executor has passed a slot of this table.
        unsafe { old_rows::fetch(table.oid(), id, slot) }.or_raise();
        set_xmax(slot, xact::writing_id());
    }
    is_locked
}

#[pg_guard]
unsafe extern "C-unwind" fn lock_cold(
    table: Rel<'_>,
    at: ItemPointerData,
    snapshot: Option<Snapshot<'_>>,
    slot: Slot<'_>,
    mode: LockTupleMode::Type,
    wait: LockWaitPolicy::Type,
    failure: &mut TM_FailureData,
) -> TM_Result::Type {
    let failure = std::ptr::from_mut(failure);
    // SAFETY: the slot has the table's row type, and a transaction is in progress. `failure` gets only numbers.
    unsafe {
        let lock = |row: &ColdRow, stubs: &Stubs| {
            let locked = row.lock(stubs, (mode, wait), (snapshot, None), &mut *failure);
            old_rows::fetch(row.lake.table, row.id, slot).or_raise();
            locked.err().unwrap_or_else(|| {
                set_xmax(slot, pg_sys::GetCurrentTransactionIdIfAny());
                TM_Result::TM_Ok
            })
        };
        // The result is a number, and a slot copies its row to its own memory.
        ColdRow::with(table, at, lock)
    }
}

/// Describes what this transaction has made of the successor of a cold row. When heap follows an update, it reports the
/// last of these changes, by whose command the executor decides between skipping the row and an error.
#[pg_guard]
unsafe extern "C-unwind" fn own_changes(
    table: Rel<'_>,
    first: ItemPointerData,
    slot: Slot<'_>,
    failure: &mut TM_FailureData,
) -> TM_Result::Type {
    // Only this transaction can change these versions, and none of them is removed before it ends.
    let mut at = first;
    // SAFETY: the executor has passed a slot of this table.
    let fetch = |at, snapshot| unsafe { internals::fetch_stored(table, at, snapshot, slot) };
    while !fetch(at, Snapshot::including_own_changes()) {
        assert!(fetch(at, Snapshot::any()));
        let next = slot.header().next_version;
        if item_pointer_get_both(next) == item_pointer_get_both(at) {
            return TM_Result::TM_Deleted;
        }
        refuse_moved(next);
        at = next;
    }
    // SAFETY: the slot pins the tuple, which this transaction has written.
    failure.cmax = unsafe { pg_sys::HeapTupleHeaderGetCmin((*slot.heap_tuple()).t_data) };
    TM_Result::TM_SelfModified
}
