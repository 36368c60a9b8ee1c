//! A cold row that a statement locks, updates or deletes through its stub.

use std::{ptr::null_mut, rc::Rc};

use pgrx::pg_sys::{
    self, ItemPointerData, LockTupleMode, LockWaitPolicy, Relation, Snapshot, TM_FailureData, TM_Result, TupleTableSlot,
};

use super::{old_rows, overtaken};
use crate::{
    delta::{
        bulk::{self, lock_bitmaps},
        dependencies,
        row_identity::{self, Identity},
        stubs::{Lock, Stub, Stubs, Tombstone},
    },
    engine::rowid,
    error::OrRaise,
    pg::{
        memory::in_temporary_context,
        statistics::{self, Counter},
        xact,
    },
    table::{lake::Lake, serializable, tid},
};

/// Whether a snapshot sees a cold row that is known to be in its state of the lake. A dirty snapshot learns for whom to
/// wait.
pub unsafe fn is_visible(lake: &Lake, id: u64, snapshot: Snapshot) -> bool {
    // SAFETY: the snapshot is valid. The fields that a dirty snapshot has as output are only written in such a snapshot.
    unsafe {
        let (is_dirty, none) =
            ((*snapshot).snapshot_type == pg_sys::SnapshotType::SNAPSHOT_DIRTY, pg_sys::InvalidTransactionId);
        if is_dirty {
            ((*snapshot).xmin, (*snapshot).xmax, (*snapshot).speculativeToken) = (none, none, 0);
            // A bulk write may turn its locks into tombstones before it commits, so they are checked first.
            let holder = || rowid::resolve(id, |file, position| lock_bitmaps::holder(lake.delta, file, position));
            if let Some(holder) = in_temporary_context(holder) {
                (*snapshot).xmax = holder;
                return true;
            }
        }
        if bulk::replaced_by(id).is_some_and(|command| is_dirty || command < (*snapshot).curcid) {
            return false;
        }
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

/// Sets the `xmax` that a slot shows for its row.
///
/// # Safety
/// The slot owns its tuple.
pub unsafe fn set_xmax(slot: *mut TupleTableSlot, xmax: pg_sys::TransactionId) {
    // SAFETY: the tuple is not in a buffer.
    unsafe { (*(*pg_sys::ExecFetchSlotHeapTuple(slot, false, null_mut())).t_data).t_choice.t_heap.t_xmax = xmax };
}

/// Returns the transaction or multixact that has last locked, updated or deleted a cold row, unless a drain has followed.
///
/// # Safety
/// The snapshot is registered, and sees the row.
pub unsafe fn xmax(lake: &Lake, id: u64, snapshot: Snapshot) -> pg_sys::TransactionId {
    // SAFETY: both snapshots are valid.
    in_temporary_context(|| unsafe {
        let stub = Stubs::with(lake.delta, pg_sys::AccessShareLock, |stubs| stubs.find(id, snapshot));
        stub.map(|stub| stub.xmax).unwrap_or_else(|| {
            // A bulk write creates no stubs.
            let mut dirty =
                pg_sys::SnapshotData { snapshot_type: pg_sys::SnapshotType::SNAPSHOT_DIRTY, ..Default::default() };
            is_visible(lake, id, &raw mut dirty);
            dirty.xmax
        })
    })
}

/// A cold row that the executor has read for a write.
pub struct ColdRow {
    table: Relation,
    pub lake: Rc<Lake>,
    pub id: u64,
    at: ItemPointerData,
    slot: *mut TupleTableSlot,
    pub identity: Identity,
}

impl ColdRow {
    /// Runs `f` with the row and the table's stubs.
    pub unsafe fn with<T>(table: Relation, at: ItemPointerData, f: impl FnOnce(&Self, &Stubs) -> T) -> T {
        // SAFETY: the table is open, and the slot lives in the temporary context.
        in_temporary_context(|| unsafe {
            let lake = Lake::of(table).or_raise().ok_or_else(|| old_rows::not_locked((*table).rd_id)).or_raise();
            let (id, slot) =
                (old_rows::to_change(lake.table, at).or_raise(), pg_sys::table_slot_create(table, null_mut()));
            old_rows::fetch(lake.table, id, slot).or_raise();
            let row = Self { identity: row_identity::of(table, slot), table, lake, id, at, slot };
            let result = Stubs::with(row.lake.delta, pg_sys::RowExclusiveLock, |stubs| f(&row, stubs));
            pg_sys::ExecDropSingleTupleTableSlot(slot);
            result
        })
    }

    /// Locks the row, or describes the obstacle as heap would. `crosscheck` is a second snapshot that must see the row,
    /// or null.
    pub unsafe fn lock(
        &self,
        stubs: &Stubs,
        (mode, wait): (LockTupleMode::Type, LockWaitPolicy::Type),
        (snapshot, crosscheck): (Snapshot, Snapshot),
        failure: *mut TM_FailureData,
    ) -> Result<Stub, TM_Result::Type> {
        // SAFETY: `failure` is the caller's output, and the snapshots are valid unless they are null.
        unsafe {
            *failure = TM_FailureData { ctid: self.at, ..Default::default() };
            let mut lock = stubs.lock(self.id, self.identity.hash, mode, wait);
            if mode == LockTupleMode::LockTupleKeyShare && matches!(lock, Lock::Changed(_)) {
                lock = stubs.lock_kept_key((self.id, &self.identity), snapshot, wait).unwrap_or(lock);
            }
            match lock {
                Lock::Held(_)
                    if !crosscheck.is_null()
                        && !overtaken::is_seen((self.table, &self.lake), (self.id, self.slot), crosscheck)
                            .or_raise() =>
                {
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
    pub unsafe fn copy_for_decoding(&self, table: Relation, command: u32) -> Option<(ItemPointerData, u32)> {
        // SAFETY: the slot has the table's row type. The next command is marked as used, so that later snapshots follow it.
        unsafe {
            if pg_sys::wal_level < pg_sys::WalLevel::WAL_LEVEL_LOGICAL as i32 {
                return None;
            }
            let copy = pg_sys::ExecCopySlotHeapTuple(self.slot);
            pg_sys::heap_insert(table, copy, command, pg_sys::HEAP_INSERT_NO_LOGICAL as i32, null_mut());
            statistics::count(table, Counter::Inserted, -1);
            // TOAST rows get the current command, which therefore cannot delete them. They are not made below this size.
            let may_be_toasted = (*copy).t_len > pg_sys::BLCKSZ / 5;
            if may_be_toasted || xact::writing_command() == command {
                xact::see_last_command();
                xact::writing_command();
            }
            Some(((*copy).t_self, command + 1))
        }
    }

    pub unsafe fn remove(
        &self,
        table: Relation,
        stubs: &Stubs,
        stub: Stub,
        successor: Option<(ItemPointerData, i64)>,
        command: u32,
    ) {
        stubs.remove_row(self.id, stub, successor, command);
        if xact::is_serializable() {
            serializable::before_write(&self.lake);
            // SAFETY: the table is open.
            unsafe { dependencies::change(table, self.lake.foreign_table, self.identity.hash) };
        }
        self.lake.count(u64::from(self.lake.keeps_hot_rows || successor.is_none_or(|(at, _)| tid::is_cold(at))), 0);
    }
}
