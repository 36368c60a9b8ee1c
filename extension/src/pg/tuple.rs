//! Headers of heap tuples.

use pgrx::pg_sys;

/// Marks a deleted tuple as moved to another partition, so that PostgreSQL raises a serialization failure in a
/// statement that tries to change or lock it. The mark needs no WAL record, because no snapshot that sees the tuple
/// survives a restart.
///
/// # Safety
/// The relation is open, and the current subtransaction has deleted the tuple.
pub unsafe fn mark_moved(relation: pg_sys::Relation, at: pg_sys::ItemPointerData) {
    // SAFETY: the pin keeps the tuple in place, and the header is changed under an exclusive content lock. The result
    // is what `heap_delete` stores for `changingPart`, and other transactions do not act on it before this one ends.
    unsafe {
        let mut tuple = pg_sys::HeapTupleData { t_self: at, ..Default::default() };
        let mut buffer = 0;
        if (*relation).rd_tableam != pg_sys::GetHeapamTableAmRoutine()
            || !pg_sys::heap_fetch(relation, &raw mut pg_sys::SnapshotAnyData, &raw mut tuple, &raw mut buffer, false)
        {
            return;
        }
        pg_sys::LockBuffer(buffer, pg_sys::BUFFER_LOCK_EXCLUSIVE as i32);
        (*tuple.t_data).t_ctid = pg_sys::ItemPointerData {
            ip_blkid: pg_sys::BlockIdData { bi_hi: u16::MAX, bi_lo: u16::MAX },
            ip_posid: pg_sys::MovedPartitionsOffsetNumber as u16,
        };
        pg_sys::MarkBufferDirtyHint(buffer, true);
        pg_sys::UnlockReleaseBuffer(buffer);
    }
}
