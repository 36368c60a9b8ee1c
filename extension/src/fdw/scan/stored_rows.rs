//! Keeps the rows of a plan node that was read in advance, and returns them in that node's place.

use pgrx::{pg_guard, pg_sys};

use crate::pg::{
    handles::{Slot, SlotKind},
    tree::Tree,
};

/// The store, a slot to read it, and a slot of the node's own kind, for which its parent's expressions were compiled.
#[derive(Default)]
pub struct StoredRows(Option<(*mut pg_sys::Tuplestorestate, [Slot<'static>; 2])>);

#[pg_guard]
unsafe extern "C-unwind" fn close(store: pg_sys::Datum) {
    // SAFETY: the executor calls this once, as it ends. After an error, PostgreSQL closes the store's file.
    unsafe { pg_sys::tuplestore_end(store.cast_mut_ptr()) };
}

impl StoredRows {
    /// # Safety
    /// All rows come from one node of this executor, and are read before it ends.
    pub unsafe fn add(&mut self, estate: Tree<'static, pg_sys::EState>, row: Slot<'static>) {
        // SAFETY: the executor owns the store and the slots.
        unsafe {
            let begin = || {
                let store = pg_sys::tuplestore_begin_heap(false, false, pg_sys::work_mem);
                pg_sys::RegisterExprContextCallback(estate.new_context().as_ptr(), Some(close), store.into());
                (store, [estate.new_slot(row.descriptor(), SlotKind::MinimalTuple), estate.new_slot_like(row)])
            };
            let (store, _) = self.0.get_or_insert_with(|| estate.memory().run(begin));
            pg_sys::tuplestore_puttupleslot(*store, row.as_ptr());
        }
    }

    pub fn next(&self) -> Option<Slot<'static>> {
        let (store, [read, output]) = self.0?;
        // SAFETY: both slots have the row type of the store.
        unsafe {
            pg_sys::tuplestore_gettupleslot(store, true, false, read.as_ptr()).then_some(())?;
            pg_sys::ExecCopySlot(output.as_ptr(), read.as_ptr());
        }
        Some(output)
    }
}
