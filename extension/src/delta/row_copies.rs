//! Stores rows in a heap part that only change their TID. No trigger fires, and logical decoding does not see them.

use std::ptr::null_mut;

use pgrx::pg_sys;

use super::{row_identity, shmem, successors, unverified};
use crate::{
    error::Result,
    pg::{
        catalog,
        gate::Unprivileged,
        handles::{OwnedSlot, Rel, Slot, SlotKind, Snapshot, Tuple},
        internals, locks,
        predicate::Locks,
    },
};

/// After an error, PostgreSQL releases what this holds.
pub struct Copies<'a> {
    table: Rel<'a>,
    estate: *mut pg_sys::EState,
    target: *mut pg_sys::ResultRelInfo,
    stored: OwnedSlot<'a>,
    fetched: OwnedSlot<'a>,
}

impl<'a> Copies<'a> {
    /// The transaction must have locked out the writers of the rows.
    pub fn open(table: Rel<'a>) -> Self {
        shmem::note_packing();
        successors::forget();
        // A deferred check skips a row that has moved by then, and a running statement would skip it too.
        table.check_not_in_use(c"drain");
        Locks::of(table).widen();
        Self::for_new_rows(table)
    }

    /// Like [`Self::open`], if no row leaves the heap, or no other session uses it yet.
    pub fn for_new_rows(table: Rel<'a>) -> Self {
        // SAFETY: the table is open, and zeroes are the initial state of a result relation.
        unsafe {
            let target = pg_sys::palloc0(size_of::<pg_sys::ResultRelInfo>()).cast();
            pg_sys::InitResultRelInfo(target, table.as_ptr(), 0, null_mut(), 0);
            Unprivileged::enter_for(table, |token| token.open_indexes(target));
            skip_abandoned_keys(table, &*target);
            let stored = OwnedSlot::new(table.descriptor(), SlotKind::HeapTuple);
            Self { table, estate: pg_sys::CreateExecutorState(), target, stored, fetched: OwnedSlot::for_table(table) }
        }
    }

    /// Inserts the copy of a row, which is allocated in the current memory context and has no index entries yet.
    ///
    /// # Safety
    /// The slot has a row of the table.
    pub unsafe fn store(&self, row: Slot<'_>) -> Tuple<'a> {
        // SAFETY: the table is open, and the copy has its row type.
        unsafe {
            let copy = pg_sys::ExecCopySlotHeapTuple(row.as_ptr());
            internals::insert_moved(self.table, copy);
            Tuple::new(copy, self.table.descriptor())
        }
    }

    /// Adds a copy to the indexes, and so runs the code of the table's owner. Returns false if a deferrable key may have a
    /// duplicate.
    pub fn index(&self, copy: Tuple<'_>) -> bool {
        // SAFETY: the indexes are open, a tuple of the table has its row type, and the copy outlives its use in the slot.
        unsafe {
            assert_eq!((*copy.as_ptr()).t_tableOid, self.table.oid(), "the copy is stored in this table");
            let (stored, estate, none) = (self.stored.get().as_ptr(), self.estate, null_mut());
            pg_sys::ExecStoreHeapTuple(copy.as_ptr(), stored, false);
            (*stored).tts_tableOid = self.table.oid();
            let doubtful =
                pg_sys::ExecInsertIndexTuples(self.target, stored, estate, false, false, null_mut(), none, false);
            pg_sys::ExecClearTuple(stored);
            if let Some(context) = (*estate).es_per_tuple_exprcontext.as_mut() {
                pg_sys::MemoryContextReset(context.ecxt_per_tuple_memory);
            }
            doubtful.is_null()
        }
    }

    /// Reads a copy back from the heap, with its TOAST values, and fails unless it has the values of the original.
    pub fn verify(&self, copy: Tuple<'_>, original: Slot<'_>) -> Result<()> {
        let fetched = self.fetched.get();
        // SAFETY: the slot was made for this table.
        if unsafe { internals::fetch_stored(self.table, copy.tid(), Snapshot::including_own_changes(), fetched) }
            && row_identity::of_values(fetched) == row_identity::of_values(original)
        {
            return Ok(());
        }
        let relation = catalog::qualified_name(self.table.oid());
        Err(unverified::error(&relation, "The heap does not have the copy of a row that was just stored."))
    }

    pub fn close(self) {
        drop((self.stored, self.fetched));
        // SAFETY: `open` has created these, and they are released once.
        unsafe {
            pg_sys::ExecCloseIndices(self.target);
            pg_sys::FreeExecutorState(self.estate);
        }
    }
}

/// Leaves the copies out of the unique indexes whose build has failed. The table may have duplicates, and only a rebuild can
/// make such an index valid. A build that is still running needs every row, and holds the lock that is tried here.
unsafe fn skip_abandoned_keys(table: Rel<'_>, target: &pg_sys::ResultRelInfo) {
    for at in 0..target.ri_NumIndices as usize {
        // SAFETY: both arrays have an entry for each open index.
        let (index, info) =
            unsafe { (Rel::new(*target.ri_IndexRelationDescs.add(at)), &mut **target.ri_IndexRelationInfo.add(at)) };
        let is_invalid = || !index.index_form().is_valid;
        // Taking a lock brings the relation cache up to date.
        if info.ii_Unique
            && is_invalid()
            && locks::try_relation_in(table.oid(), pg_sys::ShareUpdateExclusiveLock)
            && is_invalid()
        {
            info.ii_ReadyForInserts = false;
        }
    }
}
