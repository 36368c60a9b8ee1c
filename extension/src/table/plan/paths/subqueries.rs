//! The costs of correlated subqueries that read real tables. They run once for each outer row, and unlike the inner side of a
//! nested loop, they cannot send their keys to the engine in batches.

use pgrx::pg_sys::{self, PlannerInfo, RelOptInfo};

use super::statistics;
use crate::{
    catalog::real_tables,
    pg::tree::{List, Tree, Walk},
};

/// Whether a query level is a subquery in an expression. Those are planned before the relations of their parent.
pub fn is_in_expression(root: Tree<PlannerInfo>) -> bool {
    root.parent_root().is_some_and(|parent| !parent.has_relations())
}

/// Returns what a scan spends on such subqueries in its conditions, if all its rows are cold. They run for each row that
/// passes the `simple` conditions. A subquery on heap tables does not count, because pushdown would not make it cheaper.
pub fn cost(root: Tree<PlannerInfo>, rel: Tree<RelOptInfo>, path: Tree<pg_sys::Path>, simple: &[Tree]) -> f64 {
    if root.global().subplans().is_empty() {
        return 0.0;
    }
    let all = rel.baserestrictinfo().iter().chain(path.param_info().map_or(List::EMPTY, |it| it.ppi_clauses()));
    let costly = Vec::from_iter(all.filter(|info| reads_real_table(root, info.clause())).map(Tree::node));
    if costly.is_empty() {
        return 0.0;
    }
    let cost = root.cost_of(costly);
    cost.startup + cost.per_tuple * (rel.tuples() * statistics::cold_share(root, rel.relid(), simple)).max(1.0)
}

fn reads_real_table(root: Tree<PlannerInfo>, condition: Tree) -> bool {
    let is_real = |entry: Tree<pg_sys::RangeTblEntry>| {
        entry.rtekind() == pg_sys::RTEKind::RTE_RELATION && real_tables::is_real_table(entry.relid())
    };
    condition.has_node(|found| {
        let level = found.downcast().and_then(|subplan| root.level_of(subplan));
        level.is_some_and(|level| level.query().rtable().iter().any(is_real))
    })
}
