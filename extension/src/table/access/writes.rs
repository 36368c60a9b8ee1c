//! The callbacks that update and delete rows by TID.
//!
//! A row of the heap part is passed to heap's own routine. A cold row is in an immutable file, so it is locked through
//! its [stub](crate::delta::stubs), which then becomes a tombstone. The new version of an updated row goes to the heap
//! part.
//!
//! The callbacks report a concurrent change as heap does, with the TID of the newer version. If two sessions run
//! `SET n = n + 1` on one cold row at READ COMMITTED, the second waits for the stub and then updates the first one's
//! result. Otherwise each would insert a new version, and the table would have the row twice.
//!
//! The callbacks without `#[pg_guard]` let heap's errors pass, so they hold no value with a destructor.

use std::ptr::null_mut;

use pgrx::{
    pg_guard,
    pg_sys::{
        self, ItemPointer, ItemPointerData, LockTupleMode, LockWaitPolicy, Relation, TM_FailureData, TM_Result,
        TupleTableSlot,
    },
};

use super::{
    cold_row::{ColdRow, set_xmax},
    inserts::before_write,
    list_values, old_rows,
    overtaken::{self, stand_in},
    rollups,
    statement::{self, Collecting},
    tombstone_updates::{moved, prepare_change, update_tombstone},
};
use crate::{
    delta::{row_identity, stubs::Stubs},
    error::OrRaise,
    pg::{
        dead_pages,
        handles::{Rel, Slot, Snapshot},
        internals,
        statistics::{self, Counter},
        triggers, xact,
    },
    table::{
        first_pass::capture,
        indexes::{description::Indexes, keys, read_ahead},
        lake::Lake,
        originals::heap,
        tid,
    },
    txn::row_sender::ModifyKind,
};

fn blocking(waits: bool) -> LockWaitPolicy::Type {
    if waits { LockWaitPolicy::LockWaitBlock } else { LockWaitPolicy::LockWaitSkip }
}

/// Hands the change of a cold row to the statement's bulk write, and returns whether it has taken it. `new` is `None` for a
/// DELETE.
#[pg_guard]
unsafe extern "C-unwind" fn collect_change(
    table: Rel<'_>,
    at: ItemPointerData,
    new: Option<Slot<'_>>,
    command: u32,
) -> bool {
    let kind = if new.is_none() { ModifyKind::Delete } else { ModifyKind::Update };
    let Some(lake) = Lake::of(table).or_raise() else { return false };
    let id = old_rows::to_change(lake.table, at).or_raise();
    let is_dense = kind == ModifyKind::Delete && statement::deletes_neighbors(&lake, command, id);
    let Some(Collecting { collector, rule }) = statement::collector((table, &lake), kind, command, is_dense).or_raise()
    else {
        return false;
    };
    // The row is locked first, because a new version that a concurrent update makes obsolete must raise no error.
    let is_admitted = || rule.zip(new).is_none_or(|(rule, new)| rule.admits((table, &lake), id, new).or_raise());
    let is_locked = collector.borrow_mut().lock(id).or_raise();
    // The expression of an index may have read the table, and thereby closed the write.
    if !(is_locked && is_admitted() && collector.borrow().is_open()) {
        return false;
    }
    lake.count(0, 0);
    let added = collector.borrow_mut().add(id, new);
    added.map_err(|error| error.on_relation(&lake.cold.relation)).or_raise();
    match new {
        Some(new) => {
            new.set_table(lake.table);
            statistics::count(table, Counter::Updated, 1);
        }
        None => {
            statistics::count(table, Counter::Deleted, 1);
            prepare_delete_triggers(table, &lake, id);
        }
    }
    true
}

/// After the deletion of a row, a foreign key looks for another one with its key, and for the rows that refer to it.
fn prepare_delete_triggers(table: Rel<'_>, lake: &Lake, id: u64) {
    if triggers::of(table).is_some_and(|triggers| triggers.trig_delete_after_row) {
        let indexes = Indexes::of(lake);
        let announce = |oid, values: &mut dyn Iterator<Item = _>| {
            let Some(index) = indexes.as_ref().and_then(|all| all.find(oid, 0)) else { return };
            let (values, mut key) = (Vec::from_iter(values), Vec::new());
            // The key of a partitioned table ends with its time column, which the index of a foreign key often lacks.
            for columns in 1..=values.len() {
                // SAFETY: the values are those of the index's first key columns.
                if unsafe { index.encode(&mut key, values[..columns].iter().copied()) } {
                    read_ahead::note_deleted((oid, columns), &key);
                }
            }
        };
        old_rows::remember_keys(table, id, lake.own_changes(), announce).or_raise();
    }
}

#[allow(clippy::too_many_arguments, reason = "PostgreSQL defines the signature")]
pub unsafe extern "C-unwind" fn update(
    table: Relation,
    at: ItemPointer,
    new: *mut TupleTableSlot,
    command: u32,
    snapshot: pg_sys::Snapshot,
    crosscheck: pg_sys::Snapshot,
    waits: bool,
    failure: *mut TM_FailureData,
    mode: *mut LockTupleMode::Type,
    indexes: *mut pg_sys::TU_UpdateIndexes::Type,
) -> TM_Result::Type {
    // SAFETY: the arguments are those of the callback.
    unsafe {
        let update_in_heap =
            move || heap!(tuple_update(table, at, new, command, snapshot, crosscheck, waits, failure, mode, indexes));
        let (table, new) = (Rel::new(table), Slot::new(new));
        let (snapshot, crosscheck) = (Snapshot::optional(snapshot), Snapshot::optional(crosscheck));
        old_rows::follow_new_version(table, &mut *at);
        list_values::require_partitions(table, &[new]);
        rollups::note_old(table, *at);
        rollups::note_new(table, &[new]);
        if tid::is_cold(*at) && xact::uses_transaction_snapshot() {
            overtaken::require_unmoved(table, *at);
        }
        if tid::is_cold(*at) && crosscheck.is_none() && collect_change(table, *at, Some(new), command) {
            (*mode, *indexes) = (LockTupleMode::LockTupleExclusive, pg_sys::TU_UpdateIndexes::TU_None);
            return TM_Result::TM_Ok;
        }
        before_write(table, &[new], null_mut());
        // The TID may be that of the slot, which gets the TID of the new version.
        let former = *at;
        let result = if tid::is_cold(*at) {
            *indexes = pg_sys::TU_UpdateIndexes::TU_All;
            update_cold(table, *at, new, command, snapshot, crosscheck, waits, &mut *failure, mode)
        } else {
            let heap_change = prepare_change(table, *at, Some(new), blocking(waits));
            if heap_change.is_blocked {
                return TM_Result::TM_BeingModified;
            }
            let result = update_in_heap();
            if result == TM_Result::TM_Ok {
                capture::note_removed(table, former);
                capture::note_new(table, &[new]);
            }
            if result == TM_Result::TM_Ok && heap_change.affects_tombstone {
                update_tombstone(table, heap_change, Some(new), false, command);
            }
            match stand_in(table, *at, result, &*failure) {
                Some(copy) => {
                    *indexes = pg_sys::TU_UpdateIndexes::TU_All;
                    update_cold(table, copy, new, command, snapshot, crosscheck, waits, &mut *failure, mode)
                }
                None => result,
            }
        };
        if result == TM_Result::TM_Ok {
            dead_pages::note_row(table, new.tid());
        }
        if result == TM_Result::TM_Ok && *mode == LockTupleMode::LockTupleNoKeyExclusive {
            keys::note_unchanged(table.oid(), (former, new.tid()), Vec::new());
        }
        result
    }
}

#[pg_guard]
#[allow(clippy::too_many_arguments, reason = "these are the arguments of the callback")]
unsafe extern "C-unwind" fn update_cold(
    table: Rel<'_>,
    at: ItemPointerData,
    new: Slot<'_>,
    command: u32,
    snapshot: Option<Snapshot<'_>>,
    crosscheck: Option<Snapshot<'_>>,
    waits: bool,
    failure: &mut TM_FailureData,
    mode: *mut LockTupleMode::Type,
) -> TM_Result::Type {
    let failure = std::ptr::from_mut(failure);
    // SAFETY: the arguments are those of the callback, and `failure` gets only numbers. The boundaries turn an ERROR into an
    // unwinding panic.
    unsafe {
        let update = |row: &ColdRow, stubs: &Stubs| {
            let failure = &mut *failure;
            let identity = row_identity::of(table, new);
            let keeps_key = identity.key == row.identity.key;
            *mode = if keeps_key { LockTupleMode::LockTupleNoKeyExclusive } else { LockTupleMode::LockTupleExclusive };
            let stub = match row.lock(stubs, (*mode, blocking(waits)), (snapshot, crosscheck), failure) {
                Ok(stub) => stub,
                Err(result) => return result,
            };
            match row.copy_for_decoding(command) {
                // The copy has no index entries that a HOT update could share.
                Some((mut copy, later)) => internals::without_hot_updates(table, || {
                    let (table, new, copy, none) = (table.as_ptr(), new.as_ptr(), &raw mut copy, null_mut());
                    pg_sys::ffi::pg_guard_ffi_boundary(|| {
                        heap!(tuple_update(table, copy, new, later, none, none, true, failure, &mut 0, &mut 0));
                    });
                }),
                None => {
                    let insert = || heap!(tuple_insert(table.as_ptr(), new.as_ptr(), command, 0, null_mut()));
                    pg_sys::ffi::pg_guard_ffi_boundary(insert);
                    statistics::count(table, Counter::Inserted, -1);
                    statistics::count(table, Counter::Updated, 1);
                }
            }
            if !stub.holders().is_empty() {
                inherit_lock(table, new);
            }
            row.remove(stubs, stub, Some((new.tid(), identity.hash)), command);
            if !keeps_key {
                keys::note_unchanged(table.oid(), (at, new.tid()), row.changed_keys(new));
            }
            if triggers::of(table).is_some_and(|triggers| triggers.trig_update_after_row) {
                row.remember();
            }
            TM_Result::TM_Ok
        };
        // The outcome has only numbers, and a slot copies its row to its own memory.
        ColdRow::with(table, at, update)
    }
}

/// The new version of a locked row has an `xmax`, by which applications tell the two outcomes of ON CONFLICT apart.
fn inherit_lock(table: Rel<'_>, new: Slot<'_>) {
    let (mode, wait) = (LockTupleMode::LockTupleKeyShare, LockWaitPolicy::LockWaitBlock);
    table.lock_tuple(new.tid(), xact::LAST_COMMAND, mode, wait, false);
    set_xmax(new, xact::writing_id());
}

#[allow(clippy::too_many_arguments, reason = "PostgreSQL defines the signature")]
pub unsafe extern "C-unwind" fn delete(
    table: Relation,
    at: ItemPointer,
    command: u32,
    snapshot: pg_sys::Snapshot,
    crosscheck: pg_sys::Snapshot,
    waits: bool,
    failure: *mut TM_FailureData,
    moves: bool,
) -> TM_Result::Type {
    // SAFETY: the arguments are those of the callback.
    unsafe {
        let delete_in_heap =
            move || heap!(tuple_delete(table, at, command, snapshot, crosscheck, waits, failure, moves));
        let table = Rel::new(table);
        let (snapshot, crosscheck) = (Snapshot::optional(snapshot), Snapshot::optional(crosscheck));
        old_rows::follow_new_version(table, &mut *at);
        rollups::note_old(table, *at);
        if tid::is_cold(*at) && xact::uses_transaction_snapshot() {
            overtaken::require_unmoved(table, *at);
        }
        if tid::is_cold(*at) && crosscheck.is_none() && !moves && collect_change(table, *at, None, command) {
            TM_Result::TM_Ok
        } else if tid::is_cold(*at) {
            delete_cold(table, *at, command, snapshot, crosscheck, waits, &mut *failure, moves)
        } else {
            let heap_change = prepare_change(table, *at, None, blocking(waits));
            if heap_change.is_blocked {
                return TM_Result::TM_BeingModified;
            }
            count_deletion(table);
            let result = delete_in_heap();
            if result == TM_Result::TM_Ok {
                capture::note_removed(table, *at);
            }
            if result == TM_Result::TM_Ok && heap_change.affects_tombstone {
                update_tombstone(table, heap_change, None, moves, command);
            }
            match stand_in(table, *at, result, &*failure) {
                Some(copy) => delete_cold(table, copy, command, snapshot, crosscheck, waits, &mut *failure, moves),
                None => result,
            }
        }
    }
}

#[pg_guard]
extern "C-unwind" fn count_deletion(table: Rel<'_>) {
    if let Some(lake) = Lake::of(table).or_raise() {
        lake.count((!lake.keeps_hot_rows).into(), 0);
    }
}

#[pg_guard]
#[allow(clippy::too_many_arguments, reason = "these are the arguments of the callback")]
extern "C-unwind" fn delete_cold(
    table: Rel<'_>,
    at: ItemPointerData,
    command: u32,
    snapshot: Option<Snapshot<'_>>,
    crosscheck: Option<Snapshot<'_>>,
    waits: bool,
    failure: &mut TM_FailureData,
    moves: bool,
) -> TM_Result::Type {
    let failure = std::ptr::from_mut(failure);
    let delete = |row: &ColdRow, stubs: &Stubs| {
        // SAFETY: this is the argument, which gets only numbers.
        let failure = unsafe { &mut *failure };
        // SERIALIZABLE finds its conflicts through the stubs.
        let is_plain = !moves && crosscheck.is_none() && !xact::is_serializable();
        if is_plain && stubs.delete_if_unlocked(row.id, row.identity.hash, command) {
            row.lake.count(1, 0);
        } else {
            match row.lock(stubs, (LockTupleMode::LockTupleExclusive, blocking(waits)), (snapshot, crosscheck), failure)
            {
                Ok(stub) => row.remove(stubs, stub, moves.then(|| (moved(), 0)), command),
                Err(result) => return result,
            }
        }
        match row.copy_for_decoding(command) {
            Some((mut copy, later)) => {
                // SAFETY: the table has just stored the copy.
                unsafe { pg_sys::heap_delete(table.as_ptr(), &raw mut copy, later, null_mut(), true, failure, moves) };
            }
            None => statistics::count(table, Counter::Deleted, 1),
        }
        prepare_delete_triggers(table, &row.lake, row.id);
        TM_Result::TM_Ok
    };
    // SAFETY: the outcome has only numbers.
    unsafe { ColdRow::with(table, at, delete) }
}
