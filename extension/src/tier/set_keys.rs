//! Moves a set-returning function out of the keys of GROUP BY or DISTINCT.
//!
//! `SELECT unnest(tags), count(*) FROM t GROUP BY 1` becomes `SELECT c, count(*) FROM (SELECT unnest(tags) AS c FROM t)
//! GROUP BY 1`. PostgreSQL runs both alike, but only the second form can be pushed down or distributed over the tiers.

use pgrx::pg_sys::{self, Node, NodeTag as Tag, Query, TargetEntry};

use super::{aggregation, distribute::is_grouped, input_query};
use crate::pg::{
    compat,
    node::{self, Step},
};

/// Rewrites a query and its subqueries, as far as `is_wanted` holds for them.
///
/// # Safety
/// `query` is a valid query tree that may be modified.
pub unsafe fn move_all(query: *mut Query, is_wanted: impl Fn(*mut Query) -> bool) {
    // SAFETY: rewriting a query replaces only its subqueries, which have had their turn.
    unsafe {
        for inner in aggregation::queries(query).into_iter().rev() {
            if (*inner).hasTargetSRFs
                && is_wanted(inner)
                && let Some(rewritten) = rewritten(inner)
            {
                *inner = *rewritten;
            }
        }
    }
}

unsafe fn rewritten(original: *mut Query) -> Option<*mut Query> {
    // SAFETY: only a copy of the valid query is modified, and each cast follows a check of the tag.
    unsafe {
        let is_grouped = is_grouped(&*original);
        let keys = if is_grouped { (*original).groupClause } else { (*original).distinctClause };
        // Without GROUP BY, window functions are computed before the sets are expanded.
        let is_plain = !keys.is_null()
            && (is_grouped || !(*original).hasWindowFuncs)
            && (*original).groupingSets.is_null()
            && (*original).constraintDeps.is_null()
            && !(*original).hasModifyingCTE
            && node::outer_references(original) == 0
            && !pg_sys::contain_volatile_functions(original.cast());
        let query = is_plain.then(|| compat::flatten_groups(node::copy(original)))??;
        let upper = [
            (*query).targetList.cast(),
            (*query).havingQual,
            (*query).windowClause.cast(),
            (*query).limitCount,
            (*query).limitOffset,
        ];
        if upper.into_iter().any(|part| pg_sys::checkExprHasSubLink(part)) {
            return None;
        }
        let mut calls: Vec<*mut Node> = Vec::new();
        for entry in node::members::<TargetEntry>((*query).targetList) {
            let found = outermost_sets(entry.cast());
            // A call outside the keys is expanded after the rows have been grouped.
            if !found.is_empty() && pg_sys::get_sortgroupref_clause_noerr((*entry).ressortgroupref, keys).is_null() {
                return None;
            }
            calls.extend(found);
        }
        let [call] = calls[..] else { return None };
        (*input_query::separate(query, &[call])).hasTargetSRFs = true;
        (*query).hasTargetSRFs = false;
        Some(query)
    }
}

/// Returns the calls of set-returning functions and operators that are not arguments of another one.
unsafe fn outermost_sets(expression: *mut Node) -> Vec<*mut Node> {
    let mut calls = Vec::new();
    // SAFETY: each cast follows a check of the tag.
    unsafe {
        node::walk(expression, &mut |found, _| {
            let returns_set = match (*found).type_ {
                Tag::T_FuncExpr => (*found.cast::<pg_sys::FuncExpr>()).funcretset,
                Tag::T_OpExpr => (*found.cast::<pg_sys::OpExpr>()).opretset,
                _ => false,
            };
            calls.extend(returns_set.then_some(found));
            if returns_set { Step::Past } else { Step::Into }
        });
    }
    calls
}
