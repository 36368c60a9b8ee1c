//! Facts about one query of a statement, which the whitelists are based on.

use pgrx::pg_sys::{self, Node, NodeTag as Tag, Query};

use super::{
    constants::Known,
    expression::{Shippable, not_shippable},
};
use crate::pg::{
    expressions::may_raise,
    node::{self, Step},
};

/// The nodes with a tag in a query or an expression, parents first. Nested queries are not searched.
///
/// # Safety
/// `root` is null or a valid tree, and `T` is `Node` or the struct that `tag` names.
pub unsafe fn own_nodes<T>(root: *mut Node, tag: Tag) -> Vec<*mut T> {
    let mut nodes = Vec::new();
    // SAFETY: the walk visits valid nodes, each of which begins with its tag.
    unsafe {
        node::walk(root, &mut |found, _| {
            nodes.extend(((*found).type_ == tag).then_some(found.cast()));
            if (*found).type_ == Tag::T_Query && found != root { Step::Past } else { Step::Into }
        });
    }
    nodes
}

/// A LIMIT, an OFFSET or the offset of a window frame, if there is one. It must not depend on any row.
///
/// # Safety
/// `expression` is null or a valid expression tree.
pub unsafe fn row_count(expression: *mut Node) -> Shippable<Option<Known>> {
    if expression.is_null() {
        return Ok(None);
    }
    // SAFETY: the expression is valid and not null.
    match unsafe { Known::check(expression) } {
        None => not_shippable("a LIMIT, OFFSET or window frame that depends on a column or a subquery"),
        known => Ok(known),
    }
}

/// # Safety
/// `query` is a valid query tree.
pub unsafe fn is_limited(query: *mut Query) -> bool {
    // SAFETY: only fields of the valid query are read.
    unsafe { !(*query).limitCount.is_null() || !(*query).limitOffset.is_null() }
}

/// Whether a query aggregates all its input into one row.
///
/// # Safety
/// `query` is a valid query tree.
pub unsafe fn is_one_group(query: *mut Query) -> bool {
    // SAFETY: only fields of the valid query are read.
    unsafe {
        ((*query).hasAggs || !(*query).havingQual.is_null())
            && (*query).groupClause.is_null()
            && (*query).groupingSets.is_null()
    }
}

/// Whether the text of a query proves that it returns no more than one row.
///
/// # Safety
/// `query` is a valid query tree.
pub unsafe fn has_one_row_at_most(query: *mut Query) -> bool {
    // SAFETY: a copy is folded, which cannot fail. The cast follows a check of the tag, and LIMIT has type bigint.
    unsafe {
        let count = (*query).limitCount;
        if count.is_null() || may_raise(count) || (*query).limitOption != pg_sys::LimitOption::LIMIT_OPTION_COUNT {
            return is_one_group(query);
        }
        let count = pg_sys::eval_const_expressions(std::ptr::null_mut(), node::copy(count));
        node::cast::<pg_sys::Const>(count)
            .is_some_and(|count| !(*count).constisnull && (*count).constvalue.value() <= 1)
    }
}

/// Returns the entry of the select list that is a call of a set-returning function, if the query has no other such call
/// and only filters and projects rows otherwise.
///
/// # Safety
/// `query` is a valid query tree.
pub unsafe fn only_set_returning_target(query: *mut Query) -> Option<*mut pg_sys::TargetEntry> {
    // SAFETY: the target list holds TargetEntry nodes.
    unsafe {
        let clauses = [(*query).groupClause, (*query).groupingSets, (*query).distinctClause, (*query).sortClause];
        let is_plain = (*query).hasTargetSRFs
            && clauses.iter().all(|clause| clause.is_null())
            && !((*query).hasAggs || (*query).hasWindowFuncs || is_limited(query))
            && !super::correlation::is_correlated(query);
        let entries = node::members::<pg_sys::TargetEntry>((*query).targetList).into_iter();
        let mut sets = entries.filter(|entry| is_plain && pg_sys::expression_returns_set((**entry).expr.cast()));
        sets.next().filter(|_| sets.next().is_none())
    }
}
