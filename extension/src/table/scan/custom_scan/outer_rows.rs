//! Reads the outer side of a nested loop ahead, so that an inner scan can look up many keys with one query. The source of
//! INSERT … ON CONFLICT is read ahead in the same way.
//!
//! This begins only once an inner scan has needed the lake. A statement that stops early would never have read some of those
//! rows, so it is read ahead only if that [has no side effects](has_no_side_effects).

use std::{cell::RefCell, ptr::null_mut};

use pgrx::{
    pg_guard,
    pg_sys::{self, Datum, ModifyTableState, NestLoopState, PlanState, TupleTableSlot},
};

use crate::pg::{
    handles::{OwnedSlot, Slot, SlotKind},
    memory::Memory,
    process,
    tree::{Step, Tree, Walk},
};

/// Batches grow quickly, because each may cost a scan of the table.
const FIRST_BATCH_ROWS: usize = 128;
const GROWTH: usize = 16;
const BATCH_ROWS_MAX: usize = 32_768;

thread_local! {
    /// The reader of each outer side. The memory of its executor owns it.
    static READERS: RefCell<Vec<(*mut PlanState, *mut OuterRows)>> = const { RefCell::new(Vec::new()) };
}

pub struct OuterRows {
    /// The node that consumes the rows.
    join: Tree<'static, PlanState>,
    original: pg_sys::ExecProcNodeMtd,
    memory: Memory<'static>,
    /// A slot of the kind that the outer side returns, for which the join's expressions were compiled.
    slot: Option<Slot<'static>>,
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
        READERS.with_borrow_mut(|all| all.retain(|(_, other)| !std::ptr::eq(*other, self)));
    }
}

fn find(outer: *mut PlanState) -> Option<*mut OuterRows> {
    READERS.with_borrow(|all| all.iter().find(|(node, _)| *node == outer).map(|(_, reader)| *reader))
}

/// Whether the outer side of a join neither locks rows nor calls a volatile function.
pub fn has_no_side_effects(join: Tree<NestLoopState>) -> bool {
    !has_side_effects(join.plan_state().outer())
}

/// Like [`has_no_side_effects`] for the source of an INSERT. With `may_draw_numbers`, its outputs may call `nextval()`.
pub fn source_has_no_side_effects(writer: Tree<ModifyTableState>, may_draw_numbers: bool) -> bool {
    let source = writer.plan_state().outer();
    let test =
        |state: Tree<PlanState>| has_own_side_effects(state, may_draw_numbers && state.as_ptr() == source.as_ptr());
    !source.walk_plan(|state| if test(state) { Step::Found } else { Step::Into })
}

fn has_side_effects(top: Tree<PlanState>) -> bool {
    top.walk_plan(|state| if has_own_side_effects(state, false) { Step::Found } else { Step::Into })
}

fn has_own_side_effects(state: Tree<PlanState>, may_draw_numbers: bool) -> bool {
    let plan = state.plan();
    // SAFETY: the lists belong to a valid plan.
    let (has_volatile_outputs, repeats_volatile_call) = unsafe {
        // Without parameters, a function runs to its end before the first row.
        let repeated = plan.downcast::<pg_sys::FunctionScan>().filter(|_| !(*plan.as_ptr()).extParam.is_null());
        let outputs = match may_draw_numbers {
            true => pg_sys::contain_volatile_functions_not_nextval(plan.targetlist().as_ptr().cast()),
            false => plan.targetlist().has_volatile_functions(),
        };
        (outputs, repeated.is_some_and(|scan| pg_sys::contain_volatile_functions((*scan.as_ptr()).functions.cast())))
    };
    plan.tag() == pg_sys::NodeTag::T_LockRows
        || plan.as_join().is_some_and(|join| join.joinqual().has_volatile_functions())
        || plan.downcast::<pg_sys::ValuesScan>().is_some_and(|scan| scan.values_lists().has_volatile_functions())
        || state.downcast::<pg_sys::CteScanState>().and_then(|scan| scan.cteplanstate()).is_some_and(has_side_effects)
        || has_volatile_outputs
        || repeats_volatile_call
        || plan.qual().has_volatile_functions()
}

impl OuterRows {
    /// Makes a join read ahead from its next outer row on.
    ///
    /// # Safety
    /// The join is running its inner side, and the result is used only until that returns.
    pub unsafe fn of<'a>(join: Tree<'static, NestLoopState>) -> &'a Self {
        // SAFETY: the conditions are the same.
        unsafe { Self::below(join.plan_state()) }
    }

    /// Like [`Self::of`], for the source of an INSERT.
    ///
    /// # Safety
    /// The node is inserting a row, and the result is used only until it has done so.
    pub unsafe fn of_source<'a>(writer: Tree<'static, ModifyTableState>) -> &'a Self {
        // SAFETY: the source is the outer side of the node, and is not running.
        unsafe { Self::below(writer.plan_state()) }
    }

    unsafe fn below<'a>(join: Tree<'static, PlanState>) -> &'a Self {
        let (outer, parent) = (join.outer(), join.estate().memory());
        // SAFETY: a reader removes its entry when it is dropped, and `next` returns the rows of the node's own function.
        unsafe {
            &*find(outer.as_ptr()).unwrap_or_else(|| {
                let reader = parent.keep(Self {
                    join,
                    original: outer.function(),
                    memory: parent.child(c"coldfront outer rows"),
                    slot: None,
                    rows: Vec::new(),
                    returned: 0,
                    bytes: 0,
                    limit: FIRST_BATCH_ROWS,
                    has_ended: false,
                    awaits_rescan: false,
                    batch: 0,
                });
                READERS.with_borrow_mut(|all| all.push((outer.as_ptr(), reader)));
                pg_sys::ExecSetExecProcNode(outer.as_ptr(), Some(next));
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
    pub fn values(&self, attribute: i16, count: usize) -> Vec<Option<Datum>> {
        let slot = OwnedSlot::new(self.slot.expect("there is a batch").descriptor(), SlotKind::MinimalTuple);
        let value = |row: &pg_sys::MinimalTuple| {
            // SAFETY: the rows have the slot's type and outlive it, so the values that point into them do too.
            unsafe { pg_sys::ExecStoreMinimalTuple(*row, slot.get().as_ptr(), false) };
            slot.get().column(attribute)
        };
        self.rows[self.returned - 1..].iter().take(count).map(value).collect()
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
        reader.memory.reset();
        (reader.rows, reader.returned, reader.bytes, reader.batch) = (Vec::new(), 0, 0, reader.batch + 1);
        // PostgreSQL has no hook for a rescan, but it begins by calling the callbacks of the node's context.
        if reader.join.plan().is::<pg_sys::NestLoop>() && !std::mem::replace(&mut reader.awaits_rescan, true) {
            let context = reader.join.context();
            pg_sys::RegisterExprContextCallback(context.as_ptr(), Some(discard), address.into());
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
        let row = Slot::optional(row).filter(|row| !row.is_empty());
        reader.has_ended = row.is_none();
        let Some(row) = row else { return false };
        reader.slot.get_or_insert_with(|| reader.join.estate().new_slot_like(row));
        let copy = reader.memory.run(|| pg_sys::ExecCopySlotMinimalTuple(row.as_ptr()));
        reader.rows.push(copy);
        reader.bytes += (*copy).t_len as usize;
        reader.rows.len() < reader.limit && reader.bytes < process::work_mem_bytes()
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn take(address: *mut std::ffi::c_void) -> *mut TupleTableSlot {
    // SAFETY: the argument is a live reader, whose slot has the type of its rows.
    unsafe {
        let reader = &mut *address.cast::<OuterRows>();
        let Some((row, slot)) = reader.rows.get(reader.returned).zip(reader.slot) else { return null_mut() };
        pg_sys::ExecForceStoreMinimalTuple(*row, slot.as_ptr(), false);
        reader.returned += 1;
        slot.as_ptr()
    }
}
