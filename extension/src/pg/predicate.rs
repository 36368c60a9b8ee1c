//! Wrappers for the predicate locks of SERIALIZABLE, and scans that take none.

use std::ptr::null_mut;

use pgrx::pg_sys::{self, BlockNumber, Relation, Snapshot, ffi::pg_guard_ffi_boundary as guarded};

use super::xact;

// `storage/predicate.h` is not part of the generated bindings.
unsafe extern "C-unwind" {
    fn PredicateLockRelation(relation: Relation, snapshot: Snapshot);
    fn PredicateLockPage(relation: Relation, block: BlockNumber, snapshot: Snapshot);
    fn PredicateLockPageSplit(relation: Relation, from: BlockNumber, to: BlockNumber);
    fn TransferPredicateLocksToHeapRelation(relation: Relation);
    fn CheckForSerializableConflictIn(relation: Relation, at: pg_sys::ItemPointer, block: BlockNumber);
    fn CheckForSerializableConflictOut(relation: Relation, writer: pg_sys::TransactionId, snapshot: Snapshot);
}

/// Replaces all locks on an index, whose pages are about to change, with locks on its whole table.
///
/// # Safety
/// The index is open.
pub unsafe fn transfer_to_table(index: Relation) {
    // SAFETY: the index is open.
    unsafe { pg_sys::ffi::pg_guard_ffi_boundary(|| TransferPredicateLocksToHeapRelation(index)) };
}

/// Whether PostgreSQL tracks the reads with a snapshot.
///
/// # Safety
/// The snapshot is null or valid.
pub unsafe fn is_tracked(snapshot: Snapshot) -> bool {
    // SAFETY: the snapshot is null or valid.
    xact::is_serializable()
        && unsafe { snapshot.as_ref() }.is_some_and(|it| it.snapshot_type == pg_sys::SnapshotType::SNAPSHOT_MVCC)
}

/// Returns the page whose lock stands for the values with a hash. Its number is too high for a stored page, in practice.
pub fn page_of(hash: u64) -> BlockNumber {
    1 << 31 | hash as u32 >> 2
}

/// The predicate locks of one relation. Their pages need not exist.
pub struct Locks(pg_sys::RelationData);

impl Locks {
    /// # Safety
    /// The relation stays open while the result is used.
    pub unsafe fn of(relation: Relation) -> Self {
        // SAFETY: the relation is open.
        Self(unsafe { *relation })
    }

    /// Names another permanent relation of the database, which need not be open or have storage.
    pub fn for_relation(&self, rd_id: pg_sys::Oid) -> Self {
        Self(pg_sys::RelationData { rd_id, ..self.0 })
    }

    /// The predicate functions only read the OIDs, the kind and the persistence of a relation.
    fn call(&self, function: impl FnOnce(Relation)) {
        // SAFETY: each caller passes a single call of a C function. The boundary turns an ERROR into an unwinding panic.
        unsafe { guarded(|| function(std::ptr::from_ref(&self.0).cast_mut())) }
    }

    /// # Safety
    /// The snapshot is valid.
    pub unsafe fn read_all(&self, snapshot: Snapshot) {
        // SAFETY: the arguments are valid.
        self.call(|relation| unsafe { PredicateLockRelation(relation, snapshot) });
    }

    /// # Safety
    /// The snapshot is valid.
    pub unsafe fn read(&self, page: BlockNumber, snapshot: Snapshot) {
        // SAFETY: the arguments are valid.
        self.call(|relation| unsafe { PredicateLockPage(relation, page, snapshot) });
    }

    /// Records a conflict with the transactions that have read a page, or the whole relation.
    pub fn write(&self, page: BlockNumber) {
        // SAFETY: the relation is valid, and the TID is optional.
        self.call(|relation| unsafe { CheckForSerializableConflictIn(relation, null_mut(), page) });
    }

    /// Gives a lock on the page `to` to all transactions that have one on `from`.
    pub fn copy(&self, from: BlockNumber, to: BlockNumber) {
        // SAFETY: the relation is valid.
        self.call(|relation| unsafe { PredicateLockPageSplit(relation, from, to) });
    }

    /// Replaces the locks of all transactions with locks on the whole relation.
    pub fn widen(&self) {
        // SAFETY: the relation is valid.
        self.call(|relation| unsafe { TransferPredicateLocksToHeapRelation(relation) });
    }

    /// Records a conflict with every writer that a snapshot does not see.
    ///
    /// # Safety
    /// The snapshot is a valid MVCC snapshot.
    pub unsafe fn miss_all_writers(&self, snapshot: Snapshot) {
        // SAFETY: the arguments are valid, and a subtransaction's ID finds no transaction.
        unsafe {
            let running = xact::running(snapshot);
            let later = running.from.into_iter().flat_map(|from| from..pg_sys::ReadNextFullTransactionId().value);
            for writer in running.earlier.into_iter().chain(later).map(|id| pg_sys::TransactionId::from(id as u32)) {
                if pg_sys::TransactionIdIsNormal(writer) {
                    self.call(|relation| CheckForSerializableConflictOut(relation, writer, snapshot));
                }
            }
        }
    }
}

/// Returns the snapshot with which to begin a scan of ColdFront's own rows, which then continues with [`next_tuple`] or
/// [`next_row`]. Tracking these reads would make transactions conflict that use different rows of the user's table.
///
/// # Safety
/// The snapshot is valid.
pub unsafe fn untracked(snapshot: Snapshot) -> Snapshot {
    // SAFETY: the snapshot is valid.
    if unsafe { is_tracked(snapshot) } { &raw mut pg_sys::SnapshotAnyData } else { snapshot }
}

/// Whether a row of such a scan is visible.
unsafe fn is_seen(slot: *mut pg_sys::TupleTableSlot, snapshot: Snapshot) -> bool {
    // SAFETY: the slot has a tuple in a buffer.
    unsafe {
        !is_tracked(snapshot)
            || with_locked_tuple(slot, |tuple, buffer| pg_sys::HeapTupleSatisfiesVisibility(tuple, snapshot, buffer))
    }
}

unsafe fn with_locked_tuple<T>(
    slot: *mut pg_sys::TupleTableSlot,
    f: impl FnOnce(pg_sys::HeapTuple, pg_sys::Buffer) -> T,
) -> T {
    // SAFETY: the slot pins the buffer of its tuple. After an error, PostgreSQL releases the lock.
    unsafe {
        let slot = &*slot.cast::<pg_sys::BufferHeapTupleTableSlot>();
        pg_sys::LockBuffer(slot.buffer, pg_sys::BUFFER_LOCK_SHARE as i32);
        let result = f(slot.base.tuple, slot.buffer);
        pg_sys::LockBuffer(slot.buffer, pg_sys::BUFFER_LOCK_UNLOCK as i32);
        result
    }
}

/// # Safety
/// The scan has begun with the result of [`untracked`] for this snapshot.
pub unsafe fn next_tuple(scan: pg_sys::SysScanDesc, snapshot: Snapshot) -> Option<pg_sys::HeapTuple> {
    // SAFETY: the scan's slot has the tuple that it returns.
    unsafe {
        let next = || Some(pg_sys::systable_getnext(scan)).filter(|tuple| !tuple.is_null());
        std::iter::from_fn(next).find(|_| is_seen((*scan).slot, snapshot))
    }
}

/// # Safety
/// As for [`next_tuple`]. The slot can hold a tuple in a buffer.
pub unsafe fn next_row(scan: pg_sys::TableScanDesc, snapshot: Snapshot, slot: *mut pg_sys::TupleTableSlot) -> bool {
    // SAFETY: the scan is one of heap's.
    unsafe {
        while pg_sys::heap_getnextslot(scan, pg_sys::ScanDirection::ForwardScanDirection, slot) {
            if is_seen(slot, snapshot) {
                return true;
            }
        }
        false
    }
}

/// Records a conflict with the transaction that has updated or deleted a tuple, or is still inserting it, unless that
/// precedes this one. `HeapCheckForSerializableConflictOut()` does this for a visible tuple, but must not get a dead one.
///
/// # Safety
/// The slot has a tuple of the open relation in a buffer, and the snapshot is valid.
pub unsafe fn miss_change(relation: Relation, slot: *mut pg_sys::TupleTableSlot, snapshot: Snapshot) {
    use pg_sys::HTSV_Result::{HEAPTUPLE_DELETE_IN_PROGRESS, HEAPTUPLE_INSERT_IN_PROGRESS, HEAPTUPLE_RECENTLY_DEAD};
    // SAFETY: the buffer is locked while the header is read. `pg_subtrans` covers all IDs from `TransactionXmin` on.
    unsafe {
        let horizon = pg_sys::TransactionXmin;
        let writer = with_locked_tuple(slot, |tuple, buffer| {
            let header = (*tuple).t_data;
            let is_multixact = || u32::from((*header).t_infomask) & pg_sys::HEAP_XMAX_IS_MULTI != 0;
            match pg_sys::HeapTupleSatisfiesVacuum(tuple, horizon, buffer) {
                HEAPTUPLE_INSERT_IN_PROGRESS => Some((*header).t_choice.t_heap.t_xmin),
                HEAPTUPLE_DELETE_IN_PROGRESS | HEAPTUPLE_RECENTLY_DEAD => Some(match is_multixact() {
                    true => pg_sys::HeapTupleGetUpdateXid(header),
                    false => (*header).t_choice.t_heap.t_xmax,
                }),
                _ => None,
            }
        });
        let is_recent = |id: &pg_sys::TransactionId| !pg_sys::TransactionIdPrecedes(*id, horizon);
        let top = writer.filter(is_recent).map(|id| pg_sys::SubTransGetTopmostTransaction(id)).filter(is_recent);
        if let Some(top) = top.filter(|id| *id != pg_sys::GetTopTransactionIdIfAny()) {
            guarded(|| CheckForSerializableConflictOut(relation, top, snapshot));
        }
    }
}
