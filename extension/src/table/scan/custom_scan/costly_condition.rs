//! Skips a costly condition for the rows of which an index has proven it.
//!
//! The scan normally tests all its conditions. For `to_tsvector(body) @@ query`, that would parse each matching document
//! again, which takes a hundred times as long as fetching it. A bitmap scan of a heap does so only if the operator class asks
//! for it. The node's condition therefore becomes `is_proven OR condition`, and the flag is set for each row.

use pgrx::pg_sys::{self, Node, ScanState};

use crate::pg::node;

/// A condition is costly if it counts as this many operators.
const OPERATORS_MIN: f64 = 50.0;

pub struct CostlyCondition {
    pub condition: *mut Node,
    /// The child that reads the heap part returns only rows that satisfy it.
    pub holds_for_hot_rows: bool,
}

impl CostlyCondition {
    /// Returns the position of a condition that is worth being skipped.
    ///
    /// # Safety
    /// The conditions are expressions of this planner run.
    pub unsafe fn choose(root: *mut pg_sys::PlannerInfo, conditions: &[*mut Node]) -> Option<usize> {
        // SAFETY: the conditions are only read, and the setting is a plain variable of this process.
        conditions.iter().rposition(|condition| unsafe {
            let mut cost = pg_sys::QualCost::default();
            pg_sys::cost_qual_eval_node(&raw mut cost, *condition, root);
            cost.per_tuple >= OPERATORS_MIN * pg_sys::cpu_operator_cost
        })
    }

    /// Replaces the compiled conditions of the node.
    ///
    /// # Safety
    /// The node is being initialized, has no other conditions than these, and never rechecks rows for EvalPlanQual.
    pub unsafe fn install(
        scan: *mut ScanState,
        conditions: &[*mut Node],
        at: usize,
        child: Option<*mut pg_sys::PlanState>,
    ) -> Self {
        // SAFETY: outside of a CASE, this kind of node reads its value from the expression context.
        unsafe {
            let (condition, mut all) = (conditions[at], conditions.to_vec());
            let flag = node::make::<pg_sys::CaseTestExpr>();
            ((*flag).typeId, (*flag).typeMod) = (pg_sys::BOOLOID, -1);
            all[at] = node::connective(pg_sys::BoolExprType::OR_EXPR, [flag.cast(), condition]);
            (*scan).ps.qual = pg_sys::ExecInitQual(node::list(all), scan.cast());
            let bitmap = child.and_then(|it| node::cast::<pg_sys::BitmapHeapScan>((*it).plan));
            let holds_for_hot_rows =
                bitmap.is_some_and(|it| pg_sys::list_member((*it).bitmapqualorig, condition.cast()));
            Self { condition, holds_for_hot_rows }
        }
    }

    /// Says whether the condition is known to hold for the row that the node tests next.
    ///
    /// # Safety
    /// The condition was installed in this node.
    pub unsafe fn set_proven(&self, scan: &ScanState, is_proven: bool) {
        // SAFETY: an initialized scan has an expression context.
        let context = unsafe { &mut *scan.ps.ps_ExprContext };
        (context.caseValue_datum, context.caseValue_isNull) = (is_proven.into(), false);
    }
}
