//! Reads the outer side of a nested loop ahead, so that an inner scan can look up many keys with one query.
//!
//! This begins only once an inner scan has needed the lake. A statement that stops early would never have read some of those
//! rows, so it is read ahead only if that [has no side effects](has_no_side_effects).

use std::{cell::RefCell, ptr::null_mut};

use pgrx::{
    PgMemoryContexts, pg_guard,
    pg_sys::{self, Datum, NestLoopState, PlanState, TupleTableSlot},
};

use crate::pg::memory;

/// Batches grow quickly, because each may cost a scan of the table.
const FIRST_BATCH_ROWS: usize = 128;
const GROWTH: usize = 16;
const BATCH_ROWS_MAX: usize = 32_768;

thread_local! {
    /// The memory of their executors owns the entries.
    static READERS: RefCell<Vec<*mut OuterRows>> = const { RefCell::new(Vec::new()) };
}

pub struct OuterRows {
    join: *mut NestLoopState,
    outer: *mut PlanState,
    original: pg_sys::ExecProcNodeMtd,
    memory: pg_sys::MemoryContext,
    /// A slot of the kind that the outer side returns, for which the join's expressions were compiled.
    slot: *mut TupleTableSlot,
    rows: Vec<pg_sys::MinimalTuple>,
    returned: usize,
    bytes: usize,
    limit: usize,
    has_ended: bool,
    awaits_rescan: bool,
    /// Counts the batches.
    batch: u64,
}

impl Drop for OuterRows {
    fn drop(&mut self) {
        READERS.with_borrow_mut(|all| all.retain(|other| !std::ptr::eq(*other, self)));
    }
}

fn find(outer: *mut PlanState) -> Option<*mut OuterRows> {
    // SAFETY: a reader removes its entry when it is dropped.
    READERS.with_borrow(|all| all.iter().copied().find(|reader| unsafe { (**reader).outer } == outer))
}

/// Whether the outer side of a join neither locks rows nor calls a volatile function.
///
/// # Safety
/// The join is initialized.
pub unsafe fn has_no_side_effects(join: *mut NestLoopState) -> bool {
    #[pg_guard]
    unsafe extern "C-unwind" fn has_any(state: *mut PlanState, context: *mut std::ffi::c_void) -> bool {
        use pg_sys::NodeTag::{T_CteScan, T_HashJoin, T_LockRows, T_MergeJoin, T_NestLoop, T_ValuesScan};
        // SAFETY: the node is null or initialized, and each cast follows a check of the tag.
        unsafe {
            let Some(plan) = state.as_ref().map(|state| state.plan) else { return false };
            let is_volatile = |list: *mut pg_sys::List| pg_sys::contain_volatile_functions(list.cast());
            let has_own = match (*plan).type_ {
                T_LockRows => true,
                T_NestLoop | T_HashJoin | T_MergeJoin => is_volatile((*plan.cast::<pg_sys::Join>()).joinqual),
                T_ValuesScan => is_volatile((*plan.cast::<pg_sys::ValuesScan>()).values_lists),
                T_CteScan => has_any((*state.cast::<pg_sys::CteScanState>()).cteplanstate, context),
                _ => false,
            };
            has_own
                || is_volatile((*plan).targetlist)
                || is_volatile((*plan).qual)
                || pg_sys::planstate_tree_walker_impl(state, Some(has_any), context)
        }
    }
    // SAFETY: the join has an outer side.
    unsafe { !has_any((*join).js.ps.lefttree, null_mut()) }
}

impl OuterRows {
    /// Makes a join read ahead from its next outer row on.
    ///
    /// # Safety
    /// The join is running its inner side, and the result is used only until that returns.
    pub unsafe fn of<'a>(join: *mut NestLoopState) -> &'a Self {
        // SAFETY: the join has an outer side, and its executor's memory outlives both.
        unsafe {
            let (outer, parent) = ((*join).js.ps.lefttree, (*(*join).js.ps.state).es_query_cxt);
            &*find(outer).unwrap_or_else(|| {
                let reader = PgMemoryContexts::For(parent).leak_and_drop_on_delete(Self {
                    join,
                    outer,
                    original: (*outer).ExecProcNodeReal,
                    memory: memory::child_of(parent, c"coldfront outer rows"),
                    slot: null_mut(),
                    rows: Vec::new(),
                    returned: 0,
                    bytes: 0,
                    limit: FIRST_BATCH_ROWS,
                    has_ended: false,
                    awaits_rescan: false,
                    batch: 0,
                });
                READERS.with_borrow_mut(|all| all.push(reader));
                pg_sys::ExecSetExecProcNode(outer, Some(next));
                reader
            })
        }
    }

    /// Returns the number of the batch that the current outer row belongs to, if any.
    pub fn batch(&self) -> Option<u64> {
        (self.rows.len() > 1).then_some(self.batch)
    }

    /// Returns the number of rows of the batch that follow the current one.
    pub fn remaining(&self) -> usize {
        self.rows.len() - self.returned
    }

    /// Returns the values of an attribute in at most `count` rows of the batch, from the current one on.
    ///
    /// # Safety
    /// There is a batch, and its rows have the attribute.
    pub unsafe fn values(&self, attribute: i16, count: usize) -> Vec<Option<Datum>> {
        // SAFETY: the values point into the rows, which outlive the slot.
        unsafe {
            let kind = &raw const pg_sys::TTSOpsMinimalTuple;
            let slot = pg_sys::MakeSingleTupleTableSlot((*self.slot).tts_tupleDescriptor, kind);
            let value = |row: &pg_sys::MinimalTuple| {
                let (row, mut is_null) = (pg_sys::ExecStoreMinimalTuple(*row, slot, false), false);
                Some(pg_sys::slot_getattr(row, attribute.into(), &raw mut is_null)).filter(|_| !is_null)
            };
            let values = self.rows[self.returned - 1..].iter().take(count).map(value).collect();
            pg_sys::ExecDropSingleTupleTableSlot(slot);
            values
        }
    }
}

/// Returns the next outer row. It has no guard, so that the errors of the outer side keep all their fields.
unsafe extern "C-unwind" fn next(outer: *mut PlanState) -> *mut TupleTableSlot {
    let reader = find(outer).expect("a reader lives as long as its join");
    // SAFETY: `original` is the node's own function. No value with a destructor is alive, so an error may jump out.
    unsafe {
        let original = (*reader).original.expect("an initialized node has a function");
        if begin_batch(reader.cast()) {
            while add(reader.cast(), original(outer)) {}
        }
        take(reader.cast())
    }
}

/// Returns false if no rows have to be read now.
#[pg_guard]
unsafe extern "C-unwind" fn begin_batch(address: *mut std::ffi::c_void) -> bool {
    // SAFETY: the argument is a live reader, and the join has finished with its previous row.
    unsafe {
        let reader = &mut *address.cast::<OuterRows>();
        if reader.returned < reader.rows.len() || reader.has_ended {
            return false;
        }
        if reader.rows.len() == reader.limit {
            reader.limit = BATCH_ROWS_MAX.min(reader.limit * GROWTH);
        }
        pg_sys::MemoryContextReset(reader.memory);
        (reader.rows, reader.returned, reader.bytes, reader.batch) = (Vec::new(), 0, 0, reader.batch + 1);
        // PostgreSQL has no hook for a rescan, but it begins by calling the callbacks of the node's context.
        if !std::mem::replace(&mut reader.awaits_rescan, true) {
            pg_sys::RegisterExprContextCallback((*reader.join).js.ps.ps_ExprContext, Some(discard), address.into());
        }
        true
    }
}

unsafe extern "C-unwind" fn discard(address: Datum) {
    // SAFETY: the executor frees its contexts before its memory, and calls no callback after an error.
    let reader = unsafe { &mut *address.cast_mut_ptr::<OuterRows>() };
    (reader.rows, reader.returned, reader.has_ended, reader.awaits_rescan) = (Vec::new(), 0, false, false);
}

/// Returns whether the batch has room for another row.
#[pg_guard]
unsafe extern "C-unwind" fn add(address: *mut std::ffi::c_void, row: *mut TupleTableSlot) -> bool {
    // SAFETY: the argument is a live reader, and the row is the result of its outer side.
    unsafe {
        let reader = &mut *address.cast::<OuterRows>();
        reader.has_ended = row.is_null() || u32::from((*row).tts_flags) & pg_sys::TTS_FLAG_EMPTY != 0;
        if reader.has_ended {
            return false;
        }
        if reader.slot.is_null() {
            let estate = (*reader.outer).state;
            reader.slot = PgMemoryContexts::For((*estate).es_query_cxt)
                .switch_to(|_| pg_sys::ExecInitExtraTupleSlot(estate, (*row).tts_tupleDescriptor, (*row).tts_ops));
        }
        let copy = PgMemoryContexts::For(reader.memory).switch_to(|_| pg_sys::ExecCopySlotMinimalTuple(row));
        reader.rows.push(copy);
        reader.bytes += (*copy).t_len as usize;
        reader.rows.len() < reader.limit && reader.bytes >> 10 < pg_sys::work_mem as usize
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn take(address: *mut std::ffi::c_void) -> *mut TupleTableSlot {
    // SAFETY: the argument is a live reader, which has a slot if it has a row.
    unsafe {
        let reader = &mut *address.cast::<OuterRows>();
        let Some(row) = reader.rows.get(reader.returned) else { return null_mut() };
        pg_sys::ExecForceStoreMinimalTuple(*row, reader.slot, false);
        reader.returned += 1;
        reader.slot
    }
}
