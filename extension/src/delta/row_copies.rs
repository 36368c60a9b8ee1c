//! Stores rows in a heap part that only change their TID. No trigger fires, and logical decoding does not see them.

use std::ptr::null_mut;

use pgrx::pg_sys::{self, HeapTuple, Relation, TupleTableSlot};

use super::shmem;
use crate::pg::{internals, predicate::Locks};

/// After an error, PostgreSQL releases what this holds.
pub struct Copies {
    table: Relation,
    estate: *mut pg_sys::EState,
    target: *mut pg_sys::ResultRelInfo,
    stored: *mut TupleTableSlot,
}

impl Copies {
    /// # Safety
    /// The table stays open until [`Self::close`], and the transaction has locked out the writers of the rows.
    pub unsafe fn open(table: Relation) -> Self {
        shmem::note_packing();
        // SAFETY: the table is open.
        unsafe {
            // A deferred check skips a row that has moved by then, and a running statement would skip it too.
            pg_sys::CheckTableNotInUse(table, c"drain".as_ptr());
            Locks::of(table).widen();
            Self::for_new_heap(table)
        }
    }

    /// Like [`Self::open`], for a heap that no other session uses yet.
    ///
    /// # Safety
    /// The table stays open until [`Self::close`].
    pub unsafe fn for_new_heap(table: Relation) -> Self {
        // SAFETY: the table is open, and zeroes are the initial state of a result relation.
        unsafe {
            let target = pg_sys::palloc0(size_of::<pg_sys::ResultRelInfo>()).cast();
            pg_sys::InitResultRelInfo(target, table, 0, null_mut(), 0);
            pg_sys::ExecOpenIndices(target, false);
            skip_abandoned_keys(&*target);
            let stored = pg_sys::MakeSingleTupleTableSlot((*table).rd_att, &raw const pg_sys::TTSOpsHeapTuple);
            Self { table, estate: pg_sys::CreateExecutorState(), target, stored }
        }
    }

    /// Inserts the copy of a row, which is allocated in the current memory context and has no index entries yet.
    ///
    /// # Safety
    /// The slot has a row of the table.
    pub unsafe fn store(&self, row: *mut TupleTableSlot) -> HeapTuple {
        // SAFETY: the table is open, and the copy has its row type.
        unsafe {
            let copy = pg_sys::ExecCopySlotHeapTuple(row);
            internals::insert_moved(self.table, copy);
            copy
        }
    }

    /// Adds a copy to the indexes, and so runs the code of the table's owner. Returns false if a deferrable key may have a
    /// duplicate.
    ///
    /// # Safety
    /// [`Self::store`] has returned the copy.
    pub unsafe fn index(&self, copy: HeapTuple) -> bool {
        // SAFETY: the indexes are open, and the copy outlives its use in the slot.
        unsafe {
            let (stored, estate, none) = (self.stored, self.estate, null_mut());
            pg_sys::ExecStoreHeapTuple(copy, stored, false);
            (*stored).tts_tableOid = (*self.table).rd_id;
            let doubtful =
                pg_sys::ExecInsertIndexTuples(self.target, stored, estate, false, false, null_mut(), none, false);
            pg_sys::ExecClearTuple(stored);
            if let Some(context) = (*estate).es_per_tuple_exprcontext.as_mut() {
                pg_sys::MemoryContextReset(context.ecxt_per_tuple_memory);
            }
            doubtful.is_null()
        }
    }

    pub fn close(self) {
        // SAFETY: `open` has created these, and they are released once.
        unsafe {
            pg_sys::ExecDropSingleTupleTableSlot(self.stored);
            pg_sys::ExecCloseIndices(self.target);
            pg_sys::FreeExecutorState(self.estate);
        }
    }
}

/// Leaves the copies out of the unique indexes whose build has failed. The table may have duplicates, and only a rebuild can
/// make such an index valid. A build that is still running needs every row, and holds the lock that is tried here.
unsafe fn skip_abandoned_keys(target: &pg_sys::ResultRelInfo) {
    // SAFETY: both arrays have an entry for each open index. Taking a lock brings the relation cache up to date.
    unsafe {
        let (table, mode) = ((*target.ri_RelationDesc).rd_id, pg_sys::ShareUpdateExclusiveLock as i32);
        for at in 0..target.ri_NumIndices as usize {
            let (index, info) = (*target.ri_IndexRelationDescs.add(at), &mut **target.ri_IndexRelationInfo.add(at));
            let is_invalid = || !(*(*index).rd_index).indisvalid;
            if info.ii_Unique && is_invalid() && pg_sys::ConditionalLockRelationOid(table, mode) && is_invalid() {
                info.ii_ReadyForInserts = false;
            }
        }
    }
}
