//! The costs of correlated subqueries that read real tables. They run once for each outer row, and unlike the inner side of a
//! nested loop, they cannot send their keys to the engine in batches.

use pgrx::pg_sys::{self, Node, PlannerInfo, RelOptInfo};

use super::statistics;
use crate::{catalog::real_tables, pg::node};

/// Whether a query level is a subquery in an expression. Those are planned before the relations of their parent.
pub fn is_in_expression(root: &PlannerInfo) -> bool {
    // SAFETY: the parent is being planned too.
    unsafe { root.parent_root.as_ref() }.is_some_and(|parent| parent.simple_rel_array.is_null())
}

/// Returns what a scan spends on such subqueries in its conditions, if all its rows are cold. They run for each row that
/// passes the `simple` conditions. A subquery on heap tables does not count, because pushdown would not make it cheaper.
///
/// # Safety
/// The path and the conditions belong to the relation, and that to this query level.
pub unsafe fn cost(root: &PlannerInfo, rel: &RelOptInfo, path: &pg_sys::Path, simple: &[*mut Node]) -> f64 {
    // SAFETY: both lists hold RestrictInfo nodes, and the planner's nodes are only read.
    unsafe {
        if (*root.glob).subplans.is_null() {
            return 0.0;
        }
        let lists = std::iter::once(rel.baserestrictinfo).chain(path.param_info.as_ref().map(|it| it.ppi_clauses));
        let all = lists.flat_map(|list| node::members::<pg_sys::RestrictInfo>(list));
        let costly = node::list(all.filter(|info| reads_real_table(root, (**info).clause.cast())));
        if costly.is_null() {
            return 0.0;
        }
        let (root, mut cost) = (std::ptr::from_ref(root).cast_mut(), pg_sys::QualCost::default());
        pg_sys::cost_qual_eval(&raw mut cost, costly, root);
        cost.startup + cost.per_tuple * (rel.tuples * statistics::cold_share(root, rel.relid, simple)).max(1.0)
    }
}

unsafe fn reads_real_table(root: &PlannerInfo, condition: *mut Node) -> bool {
    // SAFETY: the cast follows a check of the tag. Each subplan has a planner state at its number, which starts at one.
    let visit = &mut |found: *mut Node, _| unsafe {
        let Some(subplan) = node::cast::<pg_sys::SubPlan>(found) else { return node::Step::Into };
        let level = node::members::<PlannerInfo>((*root.glob).subroots)[(*subplan).plan_id as usize - 1];
        let is_real = |entry: *mut pg_sys::RangeTblEntry| {
            (*entry).rtekind == pg_sys::RTEKind::RTE_RELATION && real_tables::is_real_table((*entry).relid)
        };
        if node::members((*(*level).parse).rtable).into_iter().any(is_real) {
            node::Step::Found
        } else {
            node::Step::Into
        }
    };
    // SAFETY: the condition is an expression.
    unsafe { node::walk(condition, visit) }
}
