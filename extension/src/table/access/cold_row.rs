//! A cold row that a statement locks, updates or deletes through its stub.

use std::{ptr::null_mut, rc::Rc};

use pgrx::pg_sys::{self, ItemPointerData, LockTupleMode, LockWaitPolicy, TM_FailureData, TM_Result};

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
        handles::{Rel, Slot, Snapshot},
        memory::in_temporary_context,
        replication,
        statistics::{self, Counter},
        xact,
    },
    table::{lake::Lake, serializable, tid},
};

/// Whether a snapshot sees a cold row that is known to be in its state of the lake. A dirty snapshot learns for whom to
/// wait.
pub fn is_visible(lake: &Lake, id: u64, snapshot: Snapshot<'_>) -> bool {
    let (is_dirty, none) = (snapshot.is_dirty(), pg_sys::InvalidTransactionId);
    if is_dirty {
        snapshot.report_deleter(none);
        // A bulk write may turn its locks into tombstones before it commits, so they are checked first.
        let holder = || rowid::resolve(id, |file, position| lock_bitmaps::holder(lake.delta, file, position));
        // SAFETY: the result has only numbers.
        if let Some(holder) = unsafe { in_temporary_context(holder) } {
            snapshot.report_deleter(holder.xid);
            return true;
        }
    }
    if bulk::replaced_by(id).is_some_and(|command| is_dirty || command < snapshot.command()) {
        return false;
    }
    // SAFETY: a stub has only numbers.
    let stub = unsafe {
        in_temporary_context(|| Stubs::with(lake.delta, pg_sys::AccessShareLock, |stubs| stubs.find(id, snapshot)))
    };
    let is_removed = stub.is_some_and(|stub| stub.tombstone.is_some());
    if is_dirty {
        let writer = match stub {
            Some(_) if is_removed => snapshot.xmin(),
            Some(_) => snapshot.xmax(),
            None => none,
        };
        snapshot.report_deleter(writer);
        return !is_removed || writer != none;
    }
    !is_removed
}

/// Sets the `xmax` that a slot shows for its row.
pub fn set_xmax(slot: Slot<'_>, xmax: pg_sys::TransactionId) {
    assert!(slot.in_buffer().is_none(), "the slot has its own copy of the row");
    // SAFETY: the tuple is valid, and is not in a buffer.
    unsafe { (*(*slot.heap_tuple()).t_data).t_choice.t_heap.t_xmax = xmax };
}

/// Returns the transaction or multixact that has last locked, updated or deleted a cold row, unless a drain has followed.
/// The snapshot must see the row.
pub fn xmax(lake: &Lake, id: u64, snapshot: Snapshot<'_>) -> pg_sys::TransactionId {
    let find = || {
        let stub = Stubs::with(lake.delta, pg_sys::AccessShareLock, |stubs| stubs.find(id, snapshot));
        stub.map(|stub| stub.xmax).unwrap_or_else(|| {
            // A bulk write creates no stubs.
            Snapshot::with_dirty(|dirty| {
                is_visible(lake, id, dirty);
                dirty.xmax()
            })
        })
    };
    // SAFETY: the result is a transaction ID.
    unsafe { in_temporary_context(find) }
}

/// A cold row that the executor has read for a write.
pub struct ColdRow<'a> {
    table: Rel<'a>,
    pub lake: Rc<Lake>,
    pub id: u64,
    at: ItemPointerData,
    slot: Slot<'a>,
    pub identity: Identity,
}

impl ColdRow<'_> {
    /// Runs `f` with the row and the table's stubs.
    ///
    /// # Safety
    /// `f` meets the condition of [`in_temporary_context`].
    pub unsafe fn with<T>(table: Rel<'_>, at: ItemPointerData, f: impl FnOnce(&ColdRow, &Stubs) -> T) -> T {
        let run = || {
            let lake = Lake::of(table).or_raise().ok_or_else(|| old_rows::not_locked(table.oid())).or_raise();
            let id = old_rows::to_change(lake.table, at).or_raise();
            let slot = old_rows::load(table, id).or_raise();
            let row = ColdRow { identity: row_identity::of(table, slot.get()), table, lake, id, at, slot: slot.get() };
            Stubs::with(row.lake.delta, pg_sys::RowExclusiveLock, |stubs| f(&row, stubs))
        };
        // SAFETY: the condition on `f` is the same.
        unsafe { in_temporary_context(run) }
    }

    /// Locks the row, or describes the obstacle as heap would. `crosscheck` is a second snapshot that must see the row.
    /// A subscription passes no snapshot at all.
    pub fn lock(
        &self,
        stubs: &Stubs,
        (mode, wait): (LockTupleMode::Type, LockWaitPolicy::Type),
        (snapshot, crosscheck): (Option<Snapshot<'_>>, Option<Snapshot<'_>>),
        failure: &mut TM_FailureData,
    ) -> Result<Stub, TM_Result::Type> {
        *failure = TM_FailureData { ctid: self.at, ..Default::default() };
        let mut lock = stubs.lock(self.id, self.identity.hash, mode, wait);
        if mode == LockTupleMode::LockTupleKeyShare && matches!(lock, Lock::Changed(_)) {
            let snapshot = snapshot.expect("FOR KEY SHARE has a snapshot");
            lock = stubs.lock_kept_key((self.id, &self.identity), snapshot, wait).unwrap_or(lock);
        }
        let is_seen =
            |snapshot| overtaken::is_seen((self.table, &self.lake), (self.id, self.slot), snapshot).or_raise();
        match lock {
            Lock::Held(_) if !crosscheck.is_none_or(is_seen) => Err(TM_Result::TM_Updated),
            Lock::Held(stub) => Ok(stub),
            Lock::WouldBlock => Err(TM_Result::TM_WouldBlock),
            Lock::Changed(Tombstone { successor, xid, own_command }) => {
                (failure.ctid, failure.xmax) = (successor.unwrap_or(self.at), xid);
                failure.cmax = own_command.unwrap_or(u32::MAX);
                Err(match (own_command, successor) {
                    (Some(_), _) => TM_Result::TM_SelfModified,
                    (None, Some(_)) => TM_Result::TM_Updated,
                    (None, None) => TM_Result::TM_Deleted,
                })
            }
        }
    }

    /// For logical decoding, inserts the row into the heap part without announcing it. Returns the TID of the copy and a
    /// command that can change it.
    pub fn copy_for_decoding(&self, command: u32) -> Option<(ItemPointerData, u32)> {
        if !replication::is_logical() {
            return None;
        }
        // SAFETY: the slot has a row of the table's type.
        let copy = unsafe {
            let copy = pg_sys::ExecCopySlotHeapTuple(self.slot.as_ptr());
            pg_sys::heap_insert(self.table.as_ptr(), copy, command, pg_sys::HEAP_INSERT_NO_LOGICAL as i32, null_mut());
            *copy
        };
        statistics::count(self.table, Counter::Inserted, -1);
        // TOAST rows get the current command, which therefore cannot delete them. They are not made below this size.
        let may_be_toasted = copy.t_len > pg_sys::BLCKSZ / 5;
        if may_be_toasted || xact::writing_command() == command {
            xact::see_last_command();
            // The next command is marked as used, so that later snapshots follow it.
            xact::writing_command();
        }
        Some((copy.t_self, command + 1))
    }

    pub fn changed_keys(&self, new: Slot<'_>) -> Vec<i16> {
        row_identity::changed_keys(self.table, self.slot, new)
    }

    /// Keeps the row for a trigger that fetches it after its scan has gone on.
    pub fn remember(&self) {
        old_rows::remember(self.id, self.slot, true).or_raise();
    }

    pub fn remove(&self, stubs: &Stubs, stub: Stub, successor: Option<(ItemPointerData, i64)>, command: u32) {
        stubs.remove_row(self.id, stub, successor, command);
        if xact::is_serializable() {
            serializable::before_write(&self.lake);
            dependencies::change(self.table, self.lake.foreign_table, self.identity.hash);
        }
        self.lake.count(u64::from(self.lake.keeps_hot_rows || successor.is_none_or(|(at, _)| tid::is_cold(at))), 0);
    }
}
