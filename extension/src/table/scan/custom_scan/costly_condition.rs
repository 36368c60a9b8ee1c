//! Skips a costly condition for the rows of which an index has proven it.
//!
//! The scan normally tests all its conditions. For `to_tsvector(body) @@ query`, that would parse each matching document
//! again, which takes a hundred times as long as fetching it. A bitmap scan of a heap does so only if the operator class asks
//! for it. The node's condition therefore becomes `is_proven OR condition`, and the flag is set for each row.

use pgrx::pg_sys;

use super::table_scan::TableScan;
use crate::pg::tree::Tree;

/// A condition is costly if it counts as this many operators.
const OPERATORS_MIN: f64 = 50.0;

pub struct CostlyCondition {
    pub condition: Tree<'static>,
    /// The child that reads the heap part returns only rows that satisfy it.
    pub holds_for_hot_rows: bool,
}

impl CostlyCondition {
    /// Returns the position of a condition that is worth being skipped.
    pub fn choose(root: Tree<pg_sys::PlannerInfo>, conditions: &[Tree]) -> Option<usize> {
        // SAFETY: the conditions are only read, and the setting is a plain variable of this process.
        conditions.iter().rposition(|condition| unsafe {
            let mut cost = pg_sys::QualCost::default();
            pg_sys::cost_qual_eval_node(&raw mut cost, condition.as_ptr(), root.as_ptr());
            cost.per_tuple >= OPERATORS_MIN * pg_sys::cpu_operator_cost
        })
    }

    /// Replaces the compiled conditions of a node that is being initialized. It must have no other conditions than
    /// these, and must never recheck rows for EvalPlanQual.
    pub(super) fn install(
        scan: TableScan,
        conditions: &[Tree<'static>],
        at: usize,
        child: Option<Tree<'static, pg_sys::PlanState>>,
    ) -> Self {
        let (condition, mut all) = (conditions[at], conditions.to_vec());
        let (build, node) = (condition.builder(), scan.plan_state().as_ptr());
        // SAFETY: outside of a CASE, this kind of node reads its value from the expression context.
        unsafe {
            let flag = build.make(pg_sys::CaseTestExpr { typeId: pg_sys::BOOLOID, typeMod: -1, ..Default::default() });
            all[at] = build.or([flag.node(), condition]);
            (*node).qual = pg_sys::ExecInitQual(build.list(all).as_ptr(), node);
        }
        let bitmap = child.and_then(|it| it.plan().downcast::<pg_sys::BitmapHeapScan>());
        let holds_for_hot_rows = bitmap.is_some_and(|it| it.bitmapqualorig().iter().any(|own| own.equals(condition)));
        Self { condition, holds_for_hot_rows }
    }

    /// Says whether the condition is known to hold for the row that the node tests next.
    pub(super) fn set_proven(&self, scan: TableScan, is_proven: bool) {
        // SAFETY: no expression is being evaluated in the context.
        let context = unsafe { &mut *scan.context().as_ptr() };
        (context.caseValue_datum, context.caseValue_isNull) = (is_proven.into(), false);
    }
}
