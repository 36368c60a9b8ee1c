//! The custom scan `Iceberg Table`, which returns both the heap part and the cold rows of a real table.
//!
//! It serves a table that a statement changes, locks, reads by key or reads under row security, and the tables of a
//! [short statement](crate::table::plan::paths::short_plan). A foreign scan would not do for an UPDATE, for example,
//! because the executor needs a TID that it can pass to the table's access method.
//!
//! The scan returns the heap part and then the cold rows, or [merges](merge) the two in order. The node itself
//! evaluates all conditions; those that it passes to the engine only save work.

mod cold_rows;
mod costly_condition;
mod early_filter;
mod explain;
mod heap_rows;
mod heap_sort;
mod index_rows;
mod key_batches;
mod locking;
mod merge;
mod named_rows;
mod outer_rows;
mod plan;
mod requests;

use std::{cell::Cell, ffi::CStr};

use pgrx::{
    PgMemoryContexts, pg_guard,
    pg_sys::{self, CustomScanState, NodeTag as Tag, TupleTableSlot},
};

use crate::{
    catalog::table_changes,
    convert::target::targets,
    delta::bulk::View,
    error::OrRaise,
    fdw::{self, JoinSide},
    pg::{
        catalog,
        executor::{ExecScan, Methods},
        node, xact,
    },
    scan::{explain::Explain, verification},
    table::{
        access::{old_rows, statement},
        lake::Lake,
        plan::hot_paths,
        tid,
    },
    txn::row_sender::ModifyKind,
};
use cold_rows::ColdRows;
pub use costly_condition::CostlyCondition;
use heap_rows::HeapRows;
use heap_sort::HeapSort;
use merge::{Merge, Next};
pub use plan::{Plan, SeekPlan};

pub const NAME: &CStr = verification::TABLE_SCAN;

thread_local! {
    /// Counts the scans that have begun and that [`connect`] may have to visit.
    static UNCONNECTED: Cell<u64> = const { Cell::new(0) };
}

struct State {
    plan: Plan,
    heap: HeapRows,
    cold: ColdRows,
    merge: Merge,
    costly: Option<CostlyCondition>,
    /// The marker to return instead of the empty slot.
    marker: Option<*mut TupleTableSlot>,
}

#[repr(C)]
struct Node {
    base: CustomScanState,
    /// The executor's memory context owns the state.
    state: *mut State,
}

static SCAN_METHODS: Methods<pg_sys::CustomScanMethods> =
    Methods(pg_sys::CustomScanMethods { CustomName: NAME.as_ptr(), CreateCustomScanState: Some(create) });

static EXEC_METHODS: Methods<pg_sys::CustomExecMethods> = Methods(pg_sys::CustomExecMethods {
    CustomName: NAME.as_ptr(),
    BeginCustomScan: Some(begin),
    ExecCustomScan: Some(execute),
    EndCustomScan: Some(end),
    ReScanCustomScan: Some(rescan),
    ExplainCustomScan: Some(explain),
    // SAFETY: a null pointer stands for a missing callback.
    ..unsafe { std::mem::zeroed() }
});

pub fn methods() -> *const pg_sys::CustomScanMethods {
    &raw const SCAN_METHODS.0
}

/// # Safety
/// The lists hold expressions on the range table entry `relid`.
pub unsafe fn node(
    relid: pg_sys::Index,
    targets: *mut pg_sys::List,
    quals: *mut pg_sys::List,
    private: &Plan,
    expressions: *mut pg_sys::List,
) -> *mut pg_sys::Plan {
    // SAFETY: the node is new.
    unsafe {
        let scan = node::make::<pg_sys::CustomScan>();
        ((*scan).scan.scanrelid, (*scan).scan.plan.targetlist, (*scan).scan.plan.qual) = (relid, targets, quals);
        ((*scan).methods, (*scan).flags) = (methods(), pg_sys::CUSTOMPATH_SUPPORT_PROJECTION);
        ((*scan).custom_private, (*scan).custom_exprs) = (private.pack(), expressions);
        scan.cast()
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn create(_plan: *mut pg_sys::CustomScan) -> *mut pg_sys::Node {
    // SAFETY: the struct begins with the node that the tag names.
    unsafe {
        let node: *mut Node = node::make_extended(Tag::T_CustomScanState);
        ((*node).base.methods, (*node).base.slotOps) =
            (&raw const EXEC_METHODS.0, &raw const pg_sys::TTSOpsBufferHeapTuple);
        node.cast()
    }
}

unsafe fn state<'a>(node: *mut CustomScanState) -> &'a mut State {
    // SAFETY: `create` has allocated the node, and `begin` its state.
    unsafe { &mut *(*node.cast::<Node>()).state }
}

#[pg_guard]
unsafe extern "C-unwind" fn begin(node: *mut CustomScanState, estate: *mut pg_sys::EState, flags: i32) {
    // SAFETY: the executor has opened the table.
    unsafe {
        let planned = (*node).ss.ps.plan.cast::<pg_sys::CustomScan>();
        let plan = Plan::unpack((*planned).custom_private);
        let (key_values, conditions) = plan.expressions(&(*node).ss);
        let child = node::members((*planned).custom_plans).first().map(|child| hot_paths::begin(*child, estate, flags));
        (*node).custom_ps = node::list(child);
        let (mut heap, mut cold) = (HeapRows::new(node.cast(), &plan, key_values, child), ColdRows::default());
        (cold.conditions, cold.nested.is_for_write) = (conditions, plan.is_for_write);
        if flags & pg_sys::EXEC_FLAG_EXPLAIN_ONLY as i32 == 0
            && let Some(lake) = Lake::of((*node).ss.ss_currentRelation).or_raise()
        {
            if plan.is_for_write {
                locking::at_start((&(*node).ss, &plan), &lake, &mut heap, &mut cold).or_raise();
            }
            let command = (*(*estate).es_snapshot).curcid;
            cold.nested.view = View::new(Some(lake.delta), command, plan.is_for_write).or_raise();
            let has_parent = !plan.order.is_empty() || !(*planned).scan.plan.extParam.is_null();
            UNCONNECTED.set(UNCONNECTED.get() + u64::from(has_parent));
        }
        let mut merge = Merge::default();
        merge.sort = plan.sorts_heap_part.then(|| HeapSort::new(node.cast(), &plan));
        let costly = plan.costly_condition.map(|at| CostlyCondition::install(node.cast(), &cold.conditions, at, child));
        heap.applied = costly.as_ref().filter(|it| it.holds_for_hot_rows).map(|it| it.condition);
        let state = State { plan, heap, cold, merge, costly, marker: None };
        (*node.cast::<Node>()).state = PgMemoryContexts::For((*estate).es_query_cxt).leak_and_drop_on_delete(state);
    }
}

/// Returns a number that changes while an executor starts if it needs [`connect`].
pub fn unconnected() -> u64 {
    UNCONNECTED.get()
}

/// Tells the scans of a plan about the nested loops and the Merge Appends above them. `join` is null, or the loop whose inner
/// side is being visited.
#[pg_guard]
pub unsafe extern "C-unwind" fn connect(plan: *mut pg_sys::PlanState, join: *mut std::ffi::c_void) -> bool {
    // SAFETY: the node is null or initialized, and each cast follows a check of its tag.
    unsafe {
        match plan.as_ref().map(|plan| plan.type_) {
            None => return false,
            Some(Tag::T_NestLoopState) if join.is_null() => _ = connect((*plan).righttree, plan.cast()),
            Some(Tag::T_MergeAppendState) if join.is_null() => {
                let parent = plan.cast::<pg_sys::MergeAppendState>();
                for child in (0..(*parent).ms_nplans as usize).map(|at| *(*parent).mergeplans.add(at)) {
                    if let Some(state) = of_node(child) {
                        state.merge.attach((&*child.cast(), &state.plan), parent);
                    }
                }
            }
            Some(_) => {}
        }
        let Some(State { cold, .. }) = of_node(plan).filter(|_| !join.is_null()) else {
            return pg_sys::planstate_tree_walker_impl(plan, Some(connect), join);
        };
        cold.loops.push(join.cast());
        false
    }
}

/// Returns the state of a node if it is this scan.
unsafe fn of_node<'a>(plan: *mut pg_sys::PlanState) -> Option<&'a mut State> {
    // SAFETY: the tag is checked before the cast, and the methods identify the provider.
    unsafe {
        let node = node::cast::<CustomScanState>(plan)?;
        std::ptr::eq((*node).methods, &raw const EXEC_METHODS.0).then(|| state(node))
    }
}

unsafe fn join_side<'a>(plan: *mut pg_sys::PlanState) -> Option<JoinSide<'a>> {
    // SAFETY: the node is null or initialized, and this scan has its table open.
    unsafe {
        let Some(state) = of_node(plan) else { return fdw::join_side(plan) };
        state.plan.order.is_empty().then_some(())?;
        let table = (*plan.cast::<pg_sys::ScanState>()).ss_currentRelation;
        let lake = Lake::of(table).or_raise().filter(|lake| !table_changes::is_changing(lake.table))?;
        let is_plain = |name: &str| {
            let number = catalog::column_number(lake.foreign_table, CStr::from_ptr(node::c_string(name)));
            number.is_some_and(|number| !catalog::is_nested(lake.foreign_table, number))
        };
        let columns = targets(table, |_| true).or_raise().into_iter().filter(|column| is_plain(&column.name));
        let columns = columns.map(|column| (column.attribute, column.name, column.ty)).collect();
        Some(JoinSide {
            columns,
            row_of_tid: Some(|at| tid::is_cold(at).then(|| tid::row(at))),
            keys: &mut state.cold.nested.join_keys,
        })
    }
}

/// Tells the scans below a ModifyTable node what it needs of them. `is_alone` is set if the statement has no other such node.
///
/// # Safety
/// The node is initialized and has not started.
pub unsafe fn prepare_source(writer: *mut pg_sys::ModifyTableState, is_alone: bool) {
    // SAFETY: the node has a subplan and at least one result relation, which is open.
    unsafe {
        let (source, target) = ((*writer).ps.lefttree, &*(*writer).resultRelInfo);
        let (table, triggers) = (target.ri_RelationDesc, target.ri_TrigDesc.as_ref());
        // The wrapper does this for the statements that change a foreign table.
        if target.ri_FdwRoutine.is_null() {
            fdw::collect_join_keys(source, join_side);
        }
        let Some(state) = of_node(source).filter(|state| state.plan.is_for_write) else { return };
        if (*writer).mt_nrels != 1 || (*source.cast::<pg_sys::ScanState>()).ss_currentRelation != table {
            return;
        }
        let is_delete = (*writer).operation == pg_sys::CmdType::CMD_DELETE;
        // A lookup remembers its row for later ones, and a row that moves to another partition fires other triggers.
        state.cold.keeps_only_current = state.plan.index.is_none()
            && (is_delete || !(*(*table).rd_rel).relispartition)
            && triggers.is_none_or(|triggers| !triggers.trig_update_after_row && !triggers.trig_delete_after_row);
        let needs_no_values = is_delete
            && is_alone
            && state.cold.keeps_only_current
            && target.ri_projectReturning.is_null()
            && (*writer).mt_transition_capture.is_null()
            && triggers.is_none_or(|triggers| !triggers.trig_delete_before_row)
            && node::members::<pg_sys::Node>((*(*source).plan).qual).len() == state.cold.conditions.len()
            && (*(*writer).ps.state).es_crosscheck_snapshot.is_null()
            && !xact::is_serializable()
            && statement::can_bypass_heap(table, ModifyKind::Delete);
        state.cold.deletes_all = needs_no_values.then_some((*writer).canSetTag);
    }
}

/// A top-N scan may skip thousands of hot rows, which therefore pass no guard.
unsafe extern "C-unwind" fn next(node: *mut pg_sys::ScanState) -> *mut TupleTableSlot {
    // SAFETY: `begin` has initialized the node. No value with a destructor is alive, so an error may jump out.
    unsafe {
        let (State { plan, heap, cold, merge, costly, .. }, slot) = (state(node.cast()), (*node).ss_ScanTupleSlot);
        if let Some(costly) = costly {
            costly.set_proven(&*node, costly.holds_for_hot_rows);
        }
        let Some(row) = merge.next_early_row(plan, heap, cold) else { return next_of_either_part(node) };
        (*(*slot).tts_ops).copyslot.expect("every slot can take a copy")(slot, row);
        ((*slot).tts_tid, (*slot).tts_tableOid) = ((*row).tts_tid, (*row).tts_tableOid);
        slot
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn next_of_either_part(node: *mut pg_sys::ScanState) -> *mut TupleTableSlot {
    // SAFETY: `begin` has initialized the node, whose slot can hold a heap tuple in a buffer.
    unsafe {
        let (State { plan, heap, cold, merge, costly, marker }, slot) = (state(node.cast()), (*node).ss_ScanTupleSlot);
        let scan = (&*node, &*plan);
        let next = match plan.order.is_empty() {
            true => heap
                .next(scan.0, &cold.nested.view)
                .map(Next::Hot)
                .unwrap_or_else(|| cold.next(scan, heap, slot).or_raise().map_or(Next::End, |id| Next::Cold(slot, id))),
            false => merge.next(scan, heap, cold).or_raise(),
        };
        match next {
            Next::Hot(row) | Next::Cold(row, _) if row != slot => {
                pg_sys::ExecCopySlot(slot, row);
                ((*slot).tts_tid, (*slot).tts_tableOid) = ((*row).tts_tid, (*row).tts_tableOid);
            }
            Next::Hot(_) | Next::Cold(..) => {}
            Next::Marker(_) | Next::End => _ = pg_sys::ExecClearTuple(slot),
        }
        if let (Next::Cold(..), Some(costly)) = (&next, costly) {
            costly.set_proven(scan.0, cold.has_proven(costly.condition));
        }
        match next {
            Next::Cold(_, id) => cold.before_return(scan, id).or_raise(),
            Next::Marker(row) => *marker = Some(row),
            Next::Hot(_) | Next::End => {}
        }
        slot
    }
}

unsafe extern "C-unwind" fn execute(node: *mut CustomScanState) -> *mut TupleTableSlot {
    unsafe extern "C-unwind" fn recheck(_node: *mut pg_sys::ScanState, _row: *mut TupleTableSlot) -> bool {
        true
    }
    // SAFETY: the node begins with a scan state, and `begin` has initialized it.
    unsafe {
        let (row, state) = (ExecScan(node.cast(), Some(next), Some(recheck)), state(node));
        if state.cold.lacks_lock && !state.cold.is_excluded {
            lock_if_movable(node.cast());
        }
        let Some(marker) = state.marker.take() else { return row };
        (*node).ss.ps.instrument.as_mut().into_iter().for_each(|counts| counts.tuplecount -= 1.0);
        marker
    }
}

/// Takes the lock that excludes drains if the scan is returning a row of the heap part that they could move.
#[pg_guard]
unsafe extern "C-unwind" fn lock_if_movable(node: *mut pg_sys::ScanState) {
    // SAFETY: the node is running, and its slot is empty or has a row of its table.
    unsafe {
        let row = (*node).ss_ScanTupleSlot;
        if u32::from((*row).tts_flags) & pg_sys::TTS_FLAG_EMPTY == 0
            && let Some(lake) = Lake::of((*node).ss_currentRelation).or_raise()
            && !lake.locks_late()
            && lake.may_move(row)
        {
            lake.lock_rows().or_raise();
        }
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn rescan(node: *mut CustomScanState) {
    // SAFETY: `begin` has initialized the node.
    unsafe {
        let state = state(node);
        state.heap.rewind(&(*node).ss);
        state.cold.rewind();
        state.merge.rewind();
        pg_sys::ExecScanReScan(node.cast());
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn end(node: *mut CustomScanState) {
    // SAFETY: `begin` has initialized the node.
    unsafe {
        state(node).cold.end();
        old_rows::set_current(node as usize, None);
        state(node).merge.rewind();
        state(node).heap.end();
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn explain(
    node: *mut CustomScanState,
    ancestors: *mut pg_sys::List,
    es: *mut pg_sys::ExplainState,
) {
    // SAFETY: EXPLAIN passes its state and an initialized node.
    unsafe {
        let (state, out) = (state(node), Explain::new(es));
        explain::tier(&(*node).ss, &state.plan, &out);
        if let Some(index) = state.plan.index {
            out.text(c"Key", &catalog::schema_and_name(index.into()).1);
        }
        if state.plan.has_only_hot_rows {
            return;
        }
        explain::cold_rows((&(*node).ss, &state.plan), &state.cold, ancestors, es);
        if (*es).analyze {
            out.number(c"Engine Rows", state.cold.count);
        }
    }
}
