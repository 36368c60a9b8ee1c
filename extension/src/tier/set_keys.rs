//! Moves a set-returning function out of the keys of GROUP BY or DISTINCT.
//!
//! `SELECT unnest(tags), count(*) FROM t GROUP BY 1` becomes `SELECT c, count(*) FROM (SELECT unnest(tags) AS c FROM t)
//! GROUP BY 1`. PostgreSQL runs both alike, but only the second form can be pushed down or distributed over the tiers.

use pgrx::pg_sys::Query;

use super::{aggregation, distribute::is_grouped, input_query};
use crate::pg::tree::{Kind, Step, Tree, Walk};

/// Rewrites a query and its subqueries, as far as `is_wanted` holds for them.
pub fn move_all(query: Tree<Query>, is_wanted: impl Fn(Tree<Query>) -> bool) {
    for inner in aggregation::queries(query).into_iter().rev() {
        if inner.has_target_srfs()
            && is_wanted(inner)
            && let Some(rewritten) = rewritten(inner)
        {
            // SAFETY: the copy has the same outputs. It replaces only subqueries that have had their turn.
            unsafe { *inner.as_ptr() = *rewritten.as_ptr() };
        }
    }
}

fn rewritten(original: Tree<Query>) -> Option<Tree<Query>> {
    let is_grouped = is_grouped(original);
    let keys = if is_grouped { original.group_clause() } else { original.distinct_clause() };
    // Without GROUP BY, window functions are computed before the sets are expanded.
    let is_plain = !keys.is_empty()
        && (is_grouped || !original.has_window_funcs())
        && original.grouping_sets().is_empty()
        && original.constraint_deps().is_empty()
        && !original.has_modifying_cte()
        && original.outer_references() == 0
        && !original.has_volatile_functions();
    let query = is_plain.then(|| original.copy().flatten_groups())??;
    let upper = [
        query.target_list().node(),
        query.having_qual(),
        query.window_clause().node(),
        query.limit_count(),
        query.limit_offset(),
    ];
    if upper.into_iter().any(Walk::has_subplans) {
        return None;
    }
    let mut calls: Vec<Tree> = Vec::new();
    for entry in query.target_list() {
        let found = outermost_sets(entry.node());
        // A call outside the keys is expanded after the rows have been grouped.
        if !found.is_empty() && keys.iter().all(|key| key.tle_sort_group_ref() != entry.ressortgroupref()) {
            return None;
        }
        calls.extend(found);
    }
    let [call] = calls[..] else { return None };
    // SAFETY: the copy has no grouping entry and no sublink that stays, and its only set-returning call moves.
    unsafe {
        (*input_query::separate(query, &[call]).as_ptr()).hasTargetSRFs = true;
        (*query.as_ptr()).hasTargetSRFs = false;
    }
    Some(query)
}

/// Returns the calls of set-returning functions and operators that are not arguments of another one.
fn outermost_sets(expression: Tree) -> Vec<Tree> {
    let mut calls = Vec::new();
    expression.walk(|found, _| {
        let returns_set = match found.kind() {
            Kind::FuncExpr(call) => call.funcretset(),
            Kind::OpExpr(call) => call.opretset(),
            _ => false,
        };
        calls.extend(returns_set.then_some(found));
        if returns_set { Step::Past } else { Step::Into }
    });
    calls
}
