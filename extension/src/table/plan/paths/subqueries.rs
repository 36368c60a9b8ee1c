//! The costs of correlated subqueries that read real tables. They run once for each outer row, and unlike the inner side of a
//! nested loop, they cannot send their keys to the engine in batches.

use pgrx::pg_sys::{self, PlannerInfo, RelOptInfo};

use super::statistics;
use crate::{
    catalog::real_tables,
    pg::{
        expressions::comes_from_nodes,
        tree::{List, Tree, Walk},
    },
};

/// Whether a query level is a subquery in an expression. Those are planned before the relations of their parent.
pub fn is_in_expression(root: Tree<PlannerInfo>) -> bool {
    root.parent_root().is_some_and(|parent| !parent.has_relations())
}

/// What a scan spends on such subqueries in its conditions. One on heap tables does not count, because pushdown would not make
/// it cheaper.
#[derive(Default)]
pub struct Cost {
    /// The cost if all rows are cold.
    pub for_cold_rows: f64,
    /// PostgreSQL charges each scan of a loop for filling the hash table of a subquery, although only the first does that. For
    /// a subquery that asks the engine, this would rule out the loop.
    pub overcharge: f64,
}

impl Cost {
    /// The subqueries run for each row that passes the `simple` conditions.
    pub fn of(root: Tree<PlannerInfo>, rel: Tree<RelOptInfo>, path: Tree<pg_sys::Path>, simple: &[Tree]) -> Self {
        if root.global().subplans().is_empty() {
            return Self::default();
        }
        let all = rel.baserestrictinfo().iter().chain(path.param_info().map_or(List::EMPTY, |it| it.ppi_clauses()));
        let costly = Vec::from_iter(all.filter(|info| reads_real_table(root, info.clause())).map(Tree::node));
        if costly.is_empty() {
            return Self::default();
        }
        let cost = root.cost_of(costly);
        let is_in_loop =
            path.param_info().is_some() || (root.query_level() > 1 && simple.iter().any(|it| comes_from_nodes(*it)));
        let overcharge = if is_in_loop { cost.startup.min(path.startup_cost()) } else { 0.0 };
        let rows = (rel.tuples() * statistics::cold_share(root, rel.relid(), simple)).max(1.0);
        Self { for_cold_rows: cost.startup - overcharge + cost.per_tuple * rows, overcharge }
    }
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
