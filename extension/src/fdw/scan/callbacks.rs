//! The functions that PostgreSQL's executor calls for a foreign scan.

use pgrx::{PgMemoryContexts, pg_guard, pg_sys};

use super::{ForeignScan, join_keys::JoinSide, whole_files::WholeFiles};
use crate::{
    catalog::table::Table,
    delta,
    engine::{row_set::RowSet, session},
    error::{OrRaise, Result},
    fdw::nested::Nested,
    pg::{catalog, expressions::comes_from_nodes, node, tree::Tree},
    scan::{
        explain::{Explain, Tier},
        node::{ScanNode, ScanTable},
        output::Output,
        plan::{self, ScanPlan},
        rescan_cache::RescanCache,
        shared,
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
/// `plan` is null or an initialized node.
pub(super) unsafe fn of_base_scan<'a>(plan: *mut pg_sys::PlanState) -> Option<&'a mut ForeignScan> {
    // SAFETY: the tag is checked before the cast, and the callback identifies the wrapper that owns the state.
    unsafe {
        let scan = node::cast::<pg_sys::ForeignScanState>(plan)?;
        let is_own = (*(*scan).fdwroutine).BeginForeignScan? as *const () == begin as *const ();
        (is_own && !(*scan).ss.ss_currentRelation.is_null()).then(|| state(scan))?
    }
}

/// Returns the whole files that `plan` has found, if it passes on all rows of a scan.
///
/// # Safety
/// `plan` is null or an initialized node.
pub unsafe fn whole_files_of<'a>(plan: *mut pg_sys::PlanState) -> Option<&'a mut WholeFiles> {
    // SAFETY: `plan` is not null if it has a tag.
    unsafe {
        match node::cast::<pg_sys::ResultState>(plan) {
            Some(_) if (*plan).qual.is_null() => whole_files_of((*plan).lefttree),
            _ => of_base_scan(plan).map(|scan| &mut scan.whole_files),
        }
    }
}

/// Returns the rows of the files in which all rows satisfy the conditions of a scan that has no outputs.
///
/// # Safety
/// `plan` is an initialized node, and the snapshot of its executor is active.
pub unsafe fn find_whole_files(plan: *mut pg_sys::PlanState) -> Result<RowSet> {
    // SAFETY: the node is initialized.
    let Some(scan) = (unsafe { of_base_scan(plan).filter(|_| (*plan).qual.is_null()) }) else {
        return Ok(RowSet::default());
    };
    scan.rewind();
    scan.find_whole_files()?;
    Ok(std::mem::take(&mut scan.whole_files.rows))
}

unsafe fn plan_of(node: *mut pg_sys::ForeignScanState) -> ScanPlan {
    // SAFETY: the private list was packed by `paths::plan` or `upper::plan`.
    unsafe { plan::unpack((*(*node).ss.ps.plan.cast::<pg_sys::ForeignScan>()).fdw_private) }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn begin(node: *mut pg_sys::ForeignScanState, eflags: i32) {
    if eflags & pg_sys::EXEC_FLAG_EXPLAIN_ONLY as i32 != 0 {
        return;
    }
    // SAFETY: the executor passes a valid node, and the state is dropped with the executor's memory context.
    unsafe {
        let estate = (*node).ss.ps.state;
        let scan_plan = (*node).ss.ps.plan.cast::<pg_sys::ForeignScan>();
        let mut context = PgMemoryContexts::For((*estate).es_query_cxt);
        let (plan, nested) = (plan_of(node), Nested::take());
        let (is_nested, nested) = (nested.is_some(), nested.unwrap_or_default());
        let (foreign_table, writes) = (plan.foreign_table.into(), plan.is_target || plan.locks);
        if writes {
            delta::refuse_direct_write(foreign_table, &plan.table, &plan.relation);
        }
        let delta = delta::of(foreign_table).filter(|_| !writes && plan.sql.reads_present(&plan.table));
        let changes_before = session::with(|s| s.txn.changes_before(&plan.table, (*(*estate).es_snapshot).curcid));
        let table = ScanTable { name: plan.table.clone(), foreign_table, delta, visible_writes: None };
        let views = is_nested.then(|| vec![nested.view]);
        let mut scan_node = ScanNode::new(node.cast(), (*scan_plan).fdw_exprs, plan.condition, vec![table], views);
        scan_node.stream.counts_for = Table::real_table_of(foreign_table);
        let view = scan_node.views[0].clone();
        let scan = ForeignScan {
            node: scan_node,
            plan,
            changes_before,
            is_started: false,
            delta_rows: delta
                .filter(|_| (*scan_plan).scan.scanrelid > 0 && !(*scan_plan).scan.plan.parallel_aware)
                .map(|delta| delta::Rows::new(delta, view, is_nested)),
            tombstones: None,
            cache: RescanCache::Counting(0),
            whole_files: WholeFiles::new(nested.excluded, nested.file_choice),
            join_keys: nested.join_keys,
            files: nested.files,
            rows: nested.rows,
            is_early: false,
            is_for_write: nested.is_for_write,
            shared_key: None,
        };
        (*node).fdw_state = context.leak_and_drop_on_delete(scan).cast();
        let Some(scan) = state(node) else { return };
        if let Some(delta) = delta.filter(|_| scan.plan.checks_tombstones && scan.delta_rows.is_some()) {
            scan.tombstones = Some(context.switch_to(|_| delta::Tombstones::open(delta, (*estate).es_snapshot)));
        }
        if nested.with_deleted {
            scan.tombstones.iter_mut().for_each(delta::Tombstones::ignore);
        }
        // EvalPlanQual initializes all subplans in a second executor, but may run none of them.
        if !(*estate).es_epq_active.is_null() {
            return;
        }
        scan.whole_files.is_enabled =
            scan.plan.is_target && !scan.plan.locks && scan.plan.outputs.is_empty() && (*node).ss.ps.qual.is_null();
        let runs_ahead = scan.plan.is_partial && shared::only_reads(estate);
        if (scan.reads_for_write() || scan.was_dirty() || runs_ahead)
            && !comes_from_nodes(Tree::optional((*scan_plan).fdw_exprs))
        {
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
            scan.next(node).map_err(|e| e.on_relation(&scan.plan.relation)).or_raise();
        }
        slot
    }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn rescan(node: *mut pg_sys::ForeignScanState) {
    // SAFETY: `begin` has initialized the node.
    if let Some(scan) = unsafe { state(node) } {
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
    unsafe {
        let out = Explain::new(es);
        out.own_scan((*node).ss.ps.plan, Tier::Cold, &[plan_of(node).foreign_table]);
        explain_engine_work(node, es);
        if let Some(scan) = state(node).filter(|_| (*es).analyze) {
            out.stats(&scan.node.stream);
            if let RescanCache::Filled(rows) = &scan.cache {
                out.number(c"Engine Rows Kept For All Scans", rows.len() as u64);
            }
        }
    }
}

/// Shows what the engine does for a scan, which may be running inside the scan of a real table.
///
/// # Safety
/// `node` is an initialized node of this wrapper, and `es` is the argument of an EXPLAIN callback.
pub unsafe fn explain_engine_work(node: *mut pg_sys::ForeignScanState, es: *mut pg_sys::ExplainState) {
    // SAFETY: the node has the plan of this wrapper. Only a scan that aggregates has no open relation.
    let (plan, aggregates, out) = unsafe { (plan_of(node), (*node).ss.ss_currentRelation.is_null(), Explain::new(es)) };
    out.engine_work("scan", &plan.sql, aggregates, plan.not_pushed_down.as_deref());
}

/// Returns a node as a side of a join if it is a base scan of the wrapper.
///
/// # Safety
/// `plan` is null or an initialized node.
pub unsafe fn join_side<'a>(plan: *mut pg_sys::PlanState) -> Option<JoinSide<'a>> {
    // SAFETY: the node is initialized.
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
