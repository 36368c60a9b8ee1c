//! Keeps the rows of a plan node that was read in advance, and returns them in that node's place.

use pgrx::{
    PgMemoryContexts, pg_guard,
    pg_sys::{self, TupleTableSlot},
};

/// The store, a slot to read it, and a slot of the node's own kind, for which its parent's expressions were compiled.
#[derive(Default)]
pub struct StoredRows(Option<(*mut pg_sys::Tuplestorestate, [*mut TupleTableSlot; 2])>);

#[pg_guard]
unsafe extern "C-unwind" fn close(store: pg_sys::Datum) {
    // SAFETY: the executor calls this once, as it ends. After an error, PostgreSQL closes the store's file.
    unsafe { pg_sys::tuplestore_end(store.cast_mut_ptr()) };
}

impl StoredRows {
    /// # Safety
    /// All rows come from one node of the running executor.
    pub unsafe fn add(&mut self, estate: *mut pg_sys::EState, row: *mut TupleTableSlot) {
        // SAFETY: the executor owns the store and the slots.
        unsafe {
            let begin = |_: &mut _| {
                let store = pg_sys::tuplestore_begin_heap(false, false, pg_sys::work_mem);
                pg_sys::RegisterExprContextCallback(pg_sys::CreateExprContext(estate), Some(close), store.into());
                let slot = |kind| pg_sys::ExecInitExtraTupleSlot(estate, (*row).tts_tupleDescriptor, kind);
                (store, [&raw const pg_sys::TTSOpsMinimalTuple, (*row).tts_ops].map(slot))
            };
            let (store, _) =
                self.0.get_or_insert_with(|| PgMemoryContexts::For((*estate).es_query_cxt).switch_to(begin));
            pg_sys::tuplestore_puttupleslot(*store, row);
        }
    }

    /// # Safety
    /// The executor is still running.
    pub unsafe fn next(&self) -> Option<*mut TupleTableSlot> {
        let (store, [read, output]) = self.0?;
        // SAFETY: both slots have the row type of the store.
        unsafe { pg_sys::tuplestore_gettupleslot(store, true, false, read).then(|| pg_sys::ExecCopySlot(output, read)) }
    }
}
