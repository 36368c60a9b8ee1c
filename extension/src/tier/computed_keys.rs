//! Keeps the planner from overestimating the groups of the hot tier.
//!
//! For `GROUP BY date_trunc('hour', ts)`, the planner expects as many groups as `ts` has values, and then sorts all rows
//! in one process. If a subquery computes the key, the planner assumes a moderate number of groups instead, and chooses
//! hash aggregation with parallel workers. Should there be many groups after all, that plan spills to disk.

use pgrx::pg_sys::{self, Query};

use super::{input_query, partial};
use crate::pg::tree::Tree;

/// Moves the FROM and WHERE clauses and the computed keys of a grouped query into a subquery.
///
/// # Safety
/// `query` is a lower query of [`partial::Phases`] that may be modified.
pub unsafe fn hide(query: Tree<Query>) {
    let computed_key = |clause: Tree<pg_sys::SortGroupClause>| {
        let entry = clause.target_in(query.target_list());
        (partial::image_operand(clause, entry).is_none() && !entry.expr().is::<pg_sys::Var>()).then(|| entry.expr())
    };
    let computed: Vec<_> = query.group_clause().iter().filter_map(computed_key).collect();
    if computed.is_empty() || query.has_sub_links() {
        return;
    }
    // Without row marks, this flag only keeps the planner from pulling up the subquery.
    // SAFETY: the query has no sublink, and a lower query has no grouping entry.
    unsafe { (*input_query::separate(query, &computed).as_ptr()).hasForUpdate = true };
}
