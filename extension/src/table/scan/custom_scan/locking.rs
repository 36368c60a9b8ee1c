//! Decides whether a scan for rows to change or lock needs the lock that excludes drains.
//!
//! A drain moves only rows below the cutoff, so a statement that meets none neither waits for it nor delays it. At READ
//! COMMITTED, the decision has to be made as the statement starts, because only then can it restart with a newer snapshot. In
//! doubt it takes the lock. A transaction snapshot cannot be renewed anyway, so there the lock is taken with the first such row.
//!
//! Both simpler rules would fail. If every writer took the lock, an UPDATE of today's row would wait while a drain
//! uploads files. If a writer at READ COMMITTED took it only on reaching an old row, a drain might have moved that row
//! since the statement's snapshot, and the statement would get a serialization failure that a heap table never raises.

use std::rc::Rc;

use pgrx::pg_sys::{self, ScanState};

use super::{
    cold_rows::{ColdRows, Gate},
    heap_rows::HeapRows,
    plan::Plan,
};
use crate::{
    delta::bulk::View,
    error::Result,
    pg::{expressions, node, subxact, tree::Tree, xact},
    scan::verification,
    table::{lake::Lake, scan::cold_bounds::ColdBounds},
};

/// Taking the lock is cheaper than reading more rows than this twice.
const PREVIEW_ROWS: usize = 1_000;

/// If this waits for a lock, the ExecutorStart hook restarts the statement with a new snapshot.
///
/// # Safety
/// The node is being initialized, and has this plan.
pub unsafe fn at_start(
    (node, plan): (&ScanState, &Plan),
    lake: &Rc<Lake>,
    heap: &mut HeapRows,
    cold: &mut ColdRows,
) -> Result<()> {
    if !lake.is_tier() || lake.holds_rows() {
        return lake.lock_rows();
    }
    lake.lock_hot_tids();
    cold.lacks_lock = true;
    // SAFETY: the conditions belong to the node, and only those that do not depend on other nodes are evaluated.
    unsafe {
        // EvalPlanQual initializes all scans again, but may run none of them.
        if !(*node.ps.state).es_epq_active.is_null() {
            return Ok(());
        }
        let mut known = cold.conditions.clone();
        known.retain(|condition| !expressions::comes_from_nodes(Tree::optional(*condition)));
        if lake.locks_late() {
            let is_decided = known.len() == cold.conditions.len() || (plan.is_joined && plan.index.is_none());
            if is_decided && !plan.is_only_top_n {
                let bounds = ColdBounds::seen_by(lake, (*node.ps.state).es_snapshot)?;
                let may_match = Gate::new(node, &known, bounds).is_open(node);
                cold.is_excluded = !(may_match && cold.lock_if_matched((node, plan), &known, lake)?);
            }
            return Ok(());
        }
        if xact::uses_transaction_snapshot() {
            return Ok(());
        }
        cold.is_excluded = !may_fail(node, &known) && meets_only_hot_rows((node, plan), lake, &known, (heap, cold));
    }
    cold.lacks_lock = cold.is_excluded;
    if cold.lacks_lock { Ok(()) } else { lake.lock_rows() }
}

/// Whether the value of an operand raises an error, which must wait until the scan runs.
unsafe fn may_fail(scan: &ScanState, conditions: &[*mut pg_sys::Node]) -> bool {
    use pg_sys::NodeTag::{T_ArrayCoerceExpr, T_CaseExpr, T_Const, T_List, T_Param, T_Var};
    // SAFETY: an expression without columns can be evaluated without a row, unless it is a part of one of those two nodes.
    let visit = &mut |found: *mut pg_sys::Node, _| unsafe {
        match (*found).type_ {
            T_Var | T_Const | T_Param => node::Step::Past,
            T_CaseExpr | T_ArrayCoerceExpr if pg_sys::contain_var_clause(found) => node::Step::Found,
            tag if tag == T_List || pg_sys::contain_var_clause(found) => node::Step::Into,
            _ if !expressions::may_raise(Tree::new(found)) => node::Step::Past,
            _ => {
                let state = || pg_sys::ExecInitExprWithParams(found.cast(), (*scan.ps.state).es_param_list_info);
                let value = subxact::attempt(|| expressions::evaluate(state(), scan.ps.ps_ExprContext));
                if value.is_some() { node::Step::Past } else { node::Step::Found }
            }
        }
    };
    // SAFETY: the conditions are expressions.
    conditions.iter().any(|condition| unsafe { node::walk(*condition, visit) })
}

unsafe fn meets_only_hot_rows(
    (node, plan): (&ScanState, &Plan),
    lake: &Lake,
    known: &[*mut pg_sys::Node],
    (heap, cold): (&mut HeapRows, &mut ColdRows),
) -> bool {
    // SAFETY: the heap part is read only if the values of all conditions are known, and the scan is rewound afterward.
    unsafe {
        let is_constant = known.len() == cold.conditions.len() && heap.child.is_none_or(|child| is_independent(child));
        let is_lookup = is_constant && plan.index.is_some();
        if !is_lookup && !Gate::new(node, known, ColdBounds::of_cutoff(lake)).is_open(node) {
            return true;
        }
        if !is_constant || (!is_lookup && cold.gate(node).is_open(node)) {
            return false;
        }
        verification::permit(node.ps.state, lake.table);
        let view = View::default();
        let mut rows = std::iter::from_fn(|| heap.next(node, &view)).enumerate();
        let are_hot = rows.all(|(count, row)| count < PREVIEW_ROWS && !lake.may_move(row));
        let is_answered = heap.has_found_key || heap.has_null_key;
        heap.rewind(node);
        are_hot && (is_answered || !cold.gate(node).is_open(node))
    }
}

/// Whether a child can run before the rest of its plan is initialized.
unsafe fn is_independent(child: *mut pg_sys::PlanState) -> bool {
    use pg_sys::NodeTag::{T_BitmapHeapScan, T_IndexScan};
    // SAFETY: each cast follows a check of the tag.
    unsafe {
        let conditions = match (*(*child).plan).type_ {
            T_IndexScan => (*(*child).plan.cast::<pg_sys::IndexScan>()).indexqualorig.cast(),
            T_BitmapHeapScan => (*(*child).plan.cast::<pg_sys::BitmapHeapScan>()).bitmapqualorig.cast(),
            _ => return false,
        };
        !expressions::comes_from_nodes(Tree::optional(conditions)) && !pg_sys::contain_subplans(conditions)
    }
}
