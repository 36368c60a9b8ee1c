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
mod offset;
pub(in crate::table) mod outer_rows;
mod parents;
mod plan;
mod previews;
mod requests;
mod sample;
mod table_scan;

use std::{cell::Cell, ffi::CStr, slice::from_raw_parts};

use pgrx::{
    pg_guard,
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
        handles::{Rel, Slot},
        node,
        tree::{List, Step, Tree},
        xact,
    },
    scan::{pages::TableScanNode, verification},
    table::{
        access::{bypass, old_rows},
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
use offset::Offset;
pub use offset::SKIPPED_ROWS_MIN;
pub use plan::{Plan, SeekPlan};
use table_scan::TableScan;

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
    marker: Option<Slot<'static>>,
}

#[repr(C)]
struct Node {
    base: TableScanNode,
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
pub unsafe fn node<'a>(
    relid: pg_sys::Index,
    targets: List<'a, pg_sys::TargetEntry>,
    quals: List<'a>,
    private: &Plan,
    expressions: List<'a>,
) -> Tree<'a, pg_sys::Plan> {
    // SAFETY: the node is new.
    unsafe {
        let scan = node::make::<pg_sys::CustomScan>();
        ((*scan).scan.scanrelid, (*scan).scan.plan.targetlist, (*scan).scan.plan.qual) =
            (relid, targets.as_ptr(), quals.as_ptr());
        ((*scan).methods, (*scan).flags) = (methods(), pg_sys::CUSTOMPATH_SUPPORT_PROJECTION);
        ((*scan).custom_private, (*scan).custom_exprs) = (private.pack(), expressions.as_ptr());
        Tree::new(scan.cast())
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn create(_plan: *mut pg_sys::CustomScan) -> *mut pg_sys::Node {
    // SAFETY: the struct begins with the node that the tag names.
    unsafe {
        let node: *mut Node = node::make_extended(Tag::T_CustomScanState);
        let base = &mut (*node).base.base;
        (base.methods, base.slotOps) = (&raw const EXEC_METHODS.0, &raw const pg_sys::TTSOpsBufferHeapTuple);
        node.cast()
    }
}

/// # Safety
/// `begin` has initialized the node, and no other reference to its state is in use.
unsafe fn parts<'a>(node: *mut CustomScanState) -> (TableScan, &'a mut State) {
    // SAFETY: `create` has allocated the node, and `begin` its state.
    unsafe { (TableScan::new(node), &mut *(*node.cast::<Node>()).state) }
}

#[pg_guard]
unsafe extern "C-unwind" fn begin(node: *mut CustomScanState, _estate: *mut pg_sys::EState, flags: i32) {
    // SAFETY: `create` has allocated the node, and the executor has opened its table. A child was planned by `hot_paths`.
    unsafe {
        let scan = TableScan::new(node);
        let child = scan.planned().custom_plans().first().map(|child| hot_paths::begin(child, scan.estate(), flags));
        (*node).custom_ps = node::list(child.map(Tree::as_ptr));
        let state = initial_state(scan, child, flags);
        let State { plan, cold, costly, .. } = &state;
        let (base, has_no_extras) = (&mut (*node.cast::<Node>()).base, !plan.is_fetched_again && costly.is_none());
        base.is_plain = plan.has_only_hot_rows && plan.order.is_empty() && has_no_extras && cold.nested.view.is_empty();
        if child.is_none() && plan.index.is_none() {
            base.advance = Some(advance);
        }
        (*node.cast::<Node>()).state = scan.memory().keep(state);
    }
}

/// See [`crate::scan::pages::Advance`].
unsafe fn advance(node: *mut pg_sys::ScanState) -> Option<pg_sys::TableScanDesc> {
    // SAFETY: `begin` has initialized the node.
    let (scan, State { heap, cold, .. }) = unsafe { parts(node.cast()) };
    scan.memory().run(|| heap.next(scan, &cold.nested.view))?;
    Some(heap.sequential_scan().expect("the node has neither a child nor a key"))
}

fn initial_state(scan: TableScan, child: Option<Tree<'static, pg_sys::PlanState>>, flags: i32) -> State {
    let plan = Plan::unpack(scan.planned().custom_private());
    let (key_values, conditions) = plan.expressions(scan);
    let (mut heap, mut cold) = (HeapRows::new(scan, &plan, key_values, child), ColdRows::default());
    (cold.conditions, cold.nested.is_for_write) = (conditions, plan.is_for_write);
    cold.nested.work = (scan.estate().instrument() != 0).then(Default::default);
    if flags & pg_sys::EXEC_FLAG_EXPLAIN_ONLY as i32 == 0
        && let Some(lake) = Lake::of(scan.table()).or_raise()
    {
        if plan.is_for_write {
            locking::at_start((scan, &plan), &lake, &mut heap, &mut cold).or_raise();
        }
        cold.nested.view = View::new(Some(lake.delta), scan.snapshot(), plan.is_for_write).or_raise();
        let has_parent = !plan.order.is_empty() || !scan.plan_state().plan().ext_param().is_empty();
        UNCONNECTED.set(UNCONNECTED.get() + u64::from(has_parent));
    }
    let mut merge = Merge::default();
    merge.sort = plan.sorts_heap_part.then(|| HeapSort::new(scan, &plan));
    let costly = plan.costly_condition.map(|at| CostlyCondition::install(scan, &cold.conditions, at, child));
    heap.applied = costly.as_ref().filter(|it| it.holds_for_hot_rows).map(|it| it.condition);
    State { plan, heap, cold, merge, costly, marker: None }
}

/// Returns a number that changes while an executor starts if it needs [`connect`].
pub fn unconnected() -> u64 {
    UNCONNECTED.get()
}

/// Tells the scans of a plan about the nested loops, Merge Appends and Limits above them.
#[pg_guard]
pub unsafe extern "C-unwind" fn connect(plan: *mut pg_sys::PlanState) {
    // SAFETY: the node is null or initialized.
    let Some(top) = (unsafe { Tree::optional(plan) }) else { return };
    // SAFETY: none of the plan's nodes is running.
    top.walk_plan(|node| unsafe {
        if let (Some(join), Some(inner)) = (node.downcast::<pg_sys::NestLoopState>(), node.righttree()) {
            inner.walk_plan(|below| {
                let Some((_, state)) = of_node(below) else { return Step::Into };
                state.cold.loops.push(join);
                Step::Past
            });
        } else if let Some(parent) = node.downcast::<pg_sys::MergeAppendState>() {
            for (scan, state) in node.appended().into_iter().flatten().filter_map(|child| of_node(child)) {
                state.merge.attach((scan, &state.plan), parent);
            }
        } else if let Some(limit) = node.downcast::<pg_sys::LimitState>() {
            let below = node.outer();
            // Unlike a Merge Append, an Append holds no row back.
            let appended = below.appended().filter(|_| below.is::<pg_sys::AppendState>());
            for (scan, state) in appended.into_iter().flatten().chain([below]).filter_map(|child| of_node(child)) {
                state.cold.offset = Offset::new((scan, &state.plan), limit);
            }
        }
        Step::Into
    });
}

/// Returns the parts of a node if it is this scan.
///
/// # Safety
/// No other reference to the node's state is in use.
unsafe fn of_node<'a>(plan: Tree<pg_sys::PlanState>) -> Option<(TableScan, &'a mut State)> {
    let node = plan.downcast::<CustomScanState>()?;
    // SAFETY: the methods identify the provider.
    std::ptr::eq(node.methods(), &raw const EXEC_METHODS.0).then(|| unsafe { parts(node.as_ptr()) })
}

unsafe fn join_side<'a>(plan: Tree<pg_sys::PlanState>) -> Option<JoinSide<'a>> {
    // SAFETY: the node has not started, so nothing else uses its state.
    unsafe {
        let Some((scan, state)) = of_node(plan) else { return fdw::join_side(plan) };
        state.plan.order.is_empty().then_some(())?;
        let table = scan.table();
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
/// The node has not started.
pub unsafe fn prepare_source(writer: Tree<pg_sys::ModifyTableState>, is_alone: bool) {
    let (source, writer) = (writer.plan_state().outer(), writer.as_ptr());
    // SAFETY: the node has not started, and has at least one result relation, which is open.
    unsafe {
        let target = &*(*writer).resultRelInfo;
        let (table, triggers) = (Rel::new(target.ri_RelationDesc), target.ri_TrigDesc.as_ref());
        // The wrapper does this for the statements that change a foreign table.
        if target.ri_FdwRoutine.is_null() {
            fdw::collect_join_keys(source, join_side);
        }
        let Some((scan, state)) = of_node(source).filter(|(_, state)| state.plan.is_for_write) else { return };
        if (*writer).mt_nrels != 1 || scan.table() != table {
            return;
        }
        let is_delete = (*writer).operation == pg_sys::CmdType::CMD_DELETE;
        // A lookup remembers its row for later ones, and a row that moves to another partition fires other triggers. An
        // update remembers the rows that its triggers will fetch.
        state.cold.keeps_only_current = state.plan.index.is_none()
            && (is_delete || !table.class().relispartition)
            && ((*writer).operation == pg_sys::CmdType::CMD_UPDATE
                || triggers.is_none_or(|triggers| !triggers.trig_delete_after_row));
        let needs_no_values = is_delete
            && is_alone
            && state.cold.keeps_only_current
            && target.ri_projectReturning.is_null()
            && (*writer).mt_transition_capture.is_null()
            && triggers.is_none_or(|triggers| !triggers.trig_delete_before_row)
            && source.plan().qual().len() == state.cold.conditions.len()
            && scan.estate().crosscheck_snapshot().is_none()
            && !xact::is_serializable()
            && bypass::suits_all_rows(table, ModifyKind::Delete);
        state.cold.deletes_all = needs_no_values.then_some((*writer).canSetTag);
    }
}

/// A top-N scan may skip thousands of hot rows, which therefore pass no guard.
unsafe extern "C-unwind" fn next(node: *mut pg_sys::ScanState) -> *mut TupleTableSlot {
    // SAFETY: `begin` has initialized the node. No value with a destructor is alive, so an error may jump out.
    unsafe {
        let (scan, State { plan, heap, cold, merge, costly, .. }) = parts(node.cast());
        if let Some(costly) = costly {
            costly.set_proven(scan, costly.holds_for_hot_rows);
        }
        let Some(row) = merge.next_early_row(plan, heap, cold) else { return next_of_either_part(node) };
        let (slot, row) = ((*node).ss_ScanTupleSlot, row.as_ptr());
        (*(*slot).tts_ops).copyslot.expect("every slot can take a copy")(slot, row);
        ((*slot).tts_tid, (*slot).tts_tableOid) = ((*row).tts_tid, (*row).tts_tableOid);
        slot
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn next_of_either_part(node: *mut pg_sys::ScanState) -> *mut TupleTableSlot {
    // SAFETY: `begin` has initialized the node.
    let (node, State { plan, heap, cold, merge, costly, marker }) = unsafe { parts(node.cast()) };
    let (scan, slot) = ((node, &*plan), node.slot());
    let next = match plan.order.is_empty() {
        true => heap
            .next(node, &cold.nested.view)
            .map(Next::Hot)
            .unwrap_or_else(|| cold.next(scan, heap, slot).or_raise().map_or(Next::End, |id| Next::Cold(slot, id))),
        false => merge.next(scan, heap, cold).or_raise(),
    };
    match next {
        // A copy would form a tuple, which the node would take apart again.
        Next::Cold(row, _) if row != slot && cold.nested.needs_only_values => {
            row.deform_all();
            let ((values, nulls), count) = (row.read(|it| (it.tts_values, it.tts_isnull)), row.descriptor().count());
            // SAFETY: both slots have the table's row type, and the merge keeps its row until it is asked for the next one.
            unsafe { slot.store_values(from_raw_parts(values, count), from_raw_parts(nulls, count)) };
            slot.set_table(row.table());
        }
        Next::Hot(row) | Next::Cold(row, _) if row != slot => {
            // SAFETY: both slots have the table's row type.
            unsafe { pg_sys::ExecCopySlot(slot.as_ptr(), row.as_ptr()) };
            slot.set_tid(row.tid());
            slot.set_table(row.table());
        }
        Next::Hot(_) | Next::Cold(..) => {}
        Next::Marker(_) | Next::End => slot.clear(),
    }
    if let (Next::Cold(..), Some(costly)) = (&next, costly) {
        costly.set_proven(node, cold.has_proven(costly.condition));
    }
    match next {
        Next::Cold(_, id) => cold.before_return(scan, id).or_raise(),
        Next::Marker(row) => *marker = Some(row),
        Next::Hot(_) | Next::End => {}
    }
    slot.as_ptr()
}

unsafe extern "C-unwind" fn execute(node: *mut CustomScanState) -> *mut TupleTableSlot {
    unsafe extern "C-unwind" fn recheck(_node: *mut pg_sys::ScanState, _row: *mut TupleTableSlot) -> bool {
        true
    }
    // SAFETY: the node begins with a scan state, and `begin` has initialized it.
    unsafe {
        let has_counted = parts(node).1.cold.counted > 0;
        let row = if has_counted { std::ptr::null_mut() } else { ExecScan(node.cast(), Some(next), Some(recheck)) };
        let (scan, state) = parts(node);
        // Such rows satisfy all conditions, and the node has no outputs.
        if state.cold.counted > 0 {
            state.cold.counted -= 1;
            let empty = Slot::new((*node).ss.ps.ps_ResultTupleSlot);
            empty.store_values(&[], &[]);
            return empty.as_ptr();
        }
        if state.cold.lacks_lock && !state.cold.is_excluded {
            lock_if_movable(scan);
        }
        let Some(marker) = state.marker.take() else { return row };
        (*node).ss.ps.instrument.as_mut().into_iter().for_each(|counts| counts.tuplecount -= 1.0);
        marker.as_ptr()
    }
}

/// Takes the lock that excludes drains if the scan is returning a row of the heap part that they could move.
#[pg_guard]
extern "C-unwind" fn lock_if_movable(scan: TableScan) {
    let (table, row) = (scan.table(), scan.slot());
    if !row.is_empty()
        && let Some(lake) = Lake::of(table).or_raise()
        && !lake.locks_late()
        && lake.may_move(row)
    {
        lake.lock_rows().or_raise();
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn rescan(node: *mut CustomScanState) {
    // SAFETY: `begin` has initialized the node.
    unsafe {
        let (scan, state) = parts(node);
        state.heap.rewind(scan);
        state.cold.rewind();
        state.merge.rewind();
        pg_sys::ExecScanReScan(node.cast());
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn end(node: *mut CustomScanState) {
    // SAFETY: `begin` has initialized the node.
    let (scan, state) = unsafe { parts(node) };
    state.cold.end();
    old_rows::set_current(scan.address(), None);
    state.merge.rewind();
    state.heap.end();
}

#[pg_guard]
unsafe extern "C-unwind" fn explain(
    node: *mut CustomScanState,
    ancestors: *mut pg_sys::List,
    es: *mut pg_sys::ExplainState,
) {
    // SAFETY: EXPLAIN passes its state and an initialized node.
    let ((scan, state), output) = unsafe { (parts(node), explain::Output::new(es, ancestors)) };
    let out = &output.out;
    explain::tier(scan, &state.plan, out);
    if let Some(index) = state.plan.index {
        out.text(c"Key", &catalog::schema_and_name(index.into()).1);
    }
    if state.plan.has_only_hot_rows {
        return;
    }
    explain::cold_rows((scan, &state.plan), &state.cold, &output);
    if output.is_analyze {
        out.counters(state.cold.stats());
        if state.cold.deleted_unread > 0 {
            out.number(c"Rows Deleted Without Reading", state.cold.deleted_unread);
        }
    }
}
