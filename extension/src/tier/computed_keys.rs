//! Keeps the planner from overestimating the groups of the hot tier.
//!
//! For `GROUP BY date_trunc('hour', ts)`, the planner expects as many groups as `ts` has values, and then sorts all rows
//! in one process. If a subquery computes the key, the planner assumes a moderate number of groups instead, and chooses
//! hash aggregation with parallel workers. Should there be many groups after all, that plan spills to disk.

use pgrx::pg_sys::{self, NodeTag as Tag, Query};

use super::{input_query, partial};
use crate::pg::{node, tree::Tree};

/// Moves the FROM and WHERE clauses and the computed keys of a grouped query into a subquery.
///
/// # Safety
/// `query` is a lower query of [`partial::Phases`] that may be modified.
pub unsafe fn hide(query: *mut Query) {
    // SAFETY: the clauses refer to the target list, and a lower query has no grouping entry.
    unsafe {
        let is_computed = |clause: &*mut pg_sys::SortGroupClause| {
            let entry = pg_sys::get_sortgroupclause_tle(*clause, (*query).targetList);
            partial::image_operand(Tree::new(*clause), Tree::new(entry)).is_none()
                && (*(*entry).expr).type_ != Tag::T_Var
        };
        let keys: Vec<_> = node::members((*query).groupClause).into_iter().filter(is_computed).collect();
        if keys.is_empty() || (*query).hasSubLinks {
            return;
        }
        let computed = node::members(pg_sys::get_sortgrouplist_exprs(node::list(keys), (*query).targetList));
        // Without row marks, this flag only keeps the planner from pulling up the subquery.
        (*input_query::separate(query, &computed)).hasForUpdate = true;
    }
}
