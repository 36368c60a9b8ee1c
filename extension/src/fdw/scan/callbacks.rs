//! The functions that PostgreSQL's executor calls for a foreign scan.

use pgrx::{pg_guard, pg_sys};

use super::{ForeignScan, join_keys::JoinSide, whole_files::WholeFiles};
use crate::{
    catalog::table::Table,
    delta,
    engine::{row_set::RowSet, session},
    error::{OrRaise, Result},
    fdw::nested::Nested,
    pg::{catalog, expressions::comes_from_nodes, tree::Tree},
    scan::{
        explain::{Explain, Tier, hidden_rows},
        node::{ScanNode, ScanTable},
        output::Output,
        plan::{self, ScanPlan},
        rescan_cache::RescanCache,
        shared,
        stream::ScanStats,
    },
};

/// Returns the state of a node, or `None` under EXPLAIN without ANALYZE.
pub(super) unsafe fn state<'a>(node: *mut pg_sys::ForeignScanState) -> Option<&'a mut ForeignScan> {
    // SAFETY: `fdw_state` is null or points to the state that `begin` gave to the executor's memory context.
    unsafe { (*node).fdw_state.cast::<ForeignScan>().as_mut() }
}

/// Returns the state of a node if it is a base scan of this wrapper.
///
/// # Safety
/// No other reference to the scan's state is in use.
pub(super) unsafe fn of_base_scan<'a>(plan: Tree<pg_sys::PlanState>) -> Option<&'a mut ForeignScan> {
    let scan =
        plan.downcast::<pg_sys::ForeignScanState>().filter(|scan| scan.scan_state().relation().is_some())?.as_ptr();
    // SAFETY: the callback identifies the wrapper that owns the state.
    unsafe {
        let is_own = (*(*scan).fdwroutine).BeginForeignScan? as *const () == begin as *const ();
        is_own.then(|| state(scan))?
    }
}

/// Returns the whole files that `plan` has found, if it passes on all rows of a scan.
///
/// # Safety
/// No other reference to the scan's state is in use.
pub unsafe fn whole_files_of<'a>(plan: Tree<pg_sys::PlanState>) -> Option<&'a mut WholeFiles> {
    let is_passing_on = |node: &Tree<pg_sys::PlanState>| node.is::<pg_sys::ResultState>() && !node.has_conditions();
    let source = std::iter::successors(Some(plan), |node| node.lefttree()).find(|node| !is_passing_on(node))?;
    // SAFETY: nothing else uses the state.
    unsafe { of_base_scan(source) }.map(|scan| &mut scan.whole_files)
}

/// Returns the rows of the files in which all rows satisfy the conditions of a scan that has no outputs.
///
/// # Safety
/// The node is not running, and the snapshot of its executor is active.
pub unsafe fn find_whole_files(plan: Tree<pg_sys::PlanState>) -> Result<RowSet> {
    // SAFETY: nothing else uses the state.
    let Some(scan) = unsafe { of_base_scan(plan) }.filter(|_| !plan.has_conditions()) else {
        return Ok(RowSet::default());
    };
    scan.rewind();
    scan.find_whole_files()?;
    Ok(std::mem::take(&mut scan.whole_files.rows))
}

/// Returns the counters of a node if it is a base scan of the wrapper.
///
/// # Safety
/// The node is not running.
pub unsafe fn current_stats(plan: Tree<pg_sys::PlanState>) -> Option<ScanStats> {
    // SAFETY: nothing else uses the state.
    unsafe { of_base_scan(plan) }.map(|scan| scan.node.stream.current_stats().or_raise())
}

fn planned(node: Tree<'_, pg_sys::ForeignScanState>) -> Tree<'_, pg_sys::ForeignScan> {
    node.plan_state().plan().expect_kind()
}

fn plan_of(node: Tree<pg_sys::ForeignScanState>) -> ScanPlan {
    plan::unpack(planned(node).fdw_private())
}

#[pg_guard]
pub unsafe extern "C-unwind" fn begin(node: *mut pg_sys::ForeignScanState, eflags: i32) {
    if eflags & pg_sys::EXEC_FLAG_EXPLAIN_ONLY as i32 != 0 {
        return;
    }
    // SAFETY: the executor passes a valid node, and the state is dropped with the executor's memory context.
    unsafe {
        let handle = Tree::new(node);
        let (base, scan_plan) = (handle.plan_state(), planned(handle));
        let estate = base.estate();
        let (plan, nested) = (plan_of(handle), Nested::take());
        let (is_nested, nested) = (nested.is_some(), nested.unwrap_or_default());
        let (foreign_table, writes) = (plan.foreign_table.into(), plan.is_target || plan.locks);
        if writes {
            delta::refuse_direct_write(foreign_table, &plan.table, &plan.relation);
        }
        let delta = delta::of(foreign_table).filter(|_| !writes && plan.sql.reads_present(&plan.table));
        let began = nested.view.lake_writes.filter(|_| !writes && !nested.is_for_write);
        let changes_before = session::with(|s| s.txn.changes_seen(&plan.table, estate.snapshot().command(), began));
        let table = ScanTable { name: plan.table.clone(), foreign_table, delta, visible_writes: None };
        let views = is_nested.then(|| vec![nested.view]);
        let mut scan_node = ScanNode::new(base, scan_plan.fdw_exprs(), plan.condition, vec![table], views);
        let has_hidden_rows = Table::of(foreign_table).is_some_and(|table| hidden_rows::exist(&table));
        scan_node.stream.counts_for = Table::real_table_of(foreign_table).filter(|_| !has_hidden_rows);
        let view = scan_node.views[0].clone();
        let scan = ForeignScan {
            node: scan_node,
            plan,
            changes_before,
            is_started: false,
            delta_rows: delta
                .filter(|_| base.plan().scanned_entry().is_some() && !base.plan().parallel_aware())
                .map(|delta| delta::Rows::new(delta, view, is_nested)),
            tombstones: None,
            cache: RescanCache::Counting(0),
            whole_files: WholeFiles::new(nested.excluded, nested.file_choice),
            join_keys: nested.join_keys,
            files: nested.files,
            rows: nested.rows,
            sample: nested.sample,
            work: nested.work,
            is_early: false,
            is_for_write: nested.is_for_write,
            shared_key: None,
        };
        (*node).fdw_state = estate.memory().keep(scan).cast();
        let Some(scan) = state(node) else { return };
        if let Some(delta) = delta.filter(|_| scan.plan.checks_tombstones && scan.delta_rows.is_some()) {
            scan.tombstones = Some(estate.memory().run(|| delta::Tombstones::open(delta, estate.snapshot())));
        }
        if has_hidden_rows {
            scan.tombstones.iter_mut().for_each(delta::Tombstones::hide_lookups);
        }
        if nested.with_deleted {
            scan.tombstones.iter_mut().for_each(delta::Tombstones::ignore);
        }
        // EvalPlanQual initializes all subplans in a second executor, but may run none of them.
        if estate.is_rechecking() {
            return;
        }
        scan.whole_files.is_enabled =
            scan.plan.is_target && !scan.plan.locks && scan.plan.outputs.is_empty() && !base.has_conditions();
        let runs_ahead = scan.plan.is_partial && shared::only_reads(estate);
        if (scan.reads_for_write() || scan.was_dirty() || runs_ahead) && !comes_from_nodes(scan_plan.fdw_exprs()) {
            scan.open_at_start().map_err(|e| e.on_relation(&scan.plan.relation)).or_raise();
            scan.is_early = true;
        }
    }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn iterate(node: *mut pg_sys::ForeignScanState) -> *mut pg_sys::TupleTableSlot {
    // SAFETY: `begin` has initialized the node, which owns the slot.
    unsafe {
        let slot = (*node).ss.ss_ScanTupleSlot;
        pg_sys::ExecClearTuple(slot);
        if let Some(scan) = state(node) {
            scan.tombstones.iter().for_each(delta::Tombstones::prepare);
            scan.next(Tree::new(node)).map_err(|e| e.on_relation(&scan.plan.relation)).or_raise();
        }
        slot
    }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn rescan(node: *mut pg_sys::ForeignScanState) {
    // SAFETY: `begin` has initialized the node.
    if let Some(scan) = unsafe { state(node) } {
        if scan.work.is_some() || scan.node.estate().instrument() != 0 {
            scan.node.stream.count_and_close();
        }
        scan.rewind();
    }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn end(node: *mut pg_sys::ForeignScanState) {
    // SAFETY: `begin` has initialized the node.
    if let Some(scan) = unsafe { state(node) } {
        scan.end();
    }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn explain(node: *mut pg_sys::ForeignScanState, es: *mut pg_sys::ExplainState) {
    // SAFETY: EXPLAIN passes its state and a node of this wrapper.
    let (analyzed, node, out) = unsafe { (state(node).filter(|_| (*es).analyze), Tree::new(node), Explain::new(es)) };
    out.own_scan(node.plan_state().plan(), Tier::Cold, &[plan_of(node).foreign_table]);
    explain_engine_work(node, &out);
    if let Some(scan) = analyzed {
        out.stats(&scan.node.stream);
        if let RescanCache::Filled(rows) = &scan.cache {
            out.number(c"Engine Rows Kept For All Scans", rows.len() as u64);
        }
    }
}

/// Shows what the engine does for a scan, which may be running inside the scan of a real table.
pub fn explain_engine_work(node: Tree<pg_sys::ForeignScanState>, out: &Explain) {
    // Only a scan that aggregates has no open relation.
    let (plan, aggregates) = (plan_of(node), node.scan_state().relation().is_none());
    out.engine_work("scan", &plan.sql, aggregates, plan.not_pushed_down.as_deref());
}

/// Returns a node as a side of a join if it is a base scan of the wrapper.
///
/// # Safety
/// No other reference to the scan's state is in use.
pub unsafe fn join_side<'a>(plan: Tree<pg_sys::PlanState>) -> Option<JoinSide<'a>> {
    // SAFETY: nothing else uses the state.
    let scan = unsafe { of_base_scan(plan) }?;
    let is_plain = |attribute: i16| !catalog::is_nested(scan.plan.foreign_table.into(), attribute);
    let column = |output: &Output| match output {
        Output::Column { attribute, name, ty, .. } if is_plain(*attribute) => Some((*attribute, name.clone(), *ty)),
        _ => None,
    };
    Some(JoinSide {
        columns: scan.plan.outputs.iter().filter_map(column).collect(),
        row_of_tid: None,
        keys: &mut scan.join_keys,
    })
}
