//! The whitelist of correlated subqueries.
//!
//! PostgreSQL runs a correlated subquery once for each outer row. The engine rewrites it to a join instead, and that
//! rewrite has returned wrong rows for WITH queries, for aggregates over no rows and for outer references in nested
//! queries. Only the simple forms below are therefore pushed down.

use pgrx::pg_sys::{self, JoinType, Query, SubLinkType};

use super::{
    constants::is_known,
    expression::{Shippable, not_shippable},
    inspect::{has_one_row_at_most, is_limited, is_one_group},
    joins,
};
use crate::pg::{
    functions,
    tree::{Kind, Tree, Walk},
};

/// Where a subquery is in its parent.
#[derive(Clone, Copy)]
pub enum Position {
    SubLink(SubLinkType::Type),
    /// In FROM, with this range table index.
    Lateral(i32),
}

/// Whether a query refers to a column of an outer query.
pub fn is_correlated(query: Tree<Query>) -> bool {
    query.outer_references() > 0
}

/// Accepts a subquery that is not correlated, or that is correlated in one of the forms on the whitelist.
pub fn check(query: Tree<Query>, parent: Tree<Query>, position: Position) -> Shippable<()> {
    let references = query.outer_references();
    if references == 0 {
        return Ok(());
    }
    let is_plain = query.cte_list().is_empty()
        && query.set_operations().is_none()
        && query.grouping_sets().is_empty()
        && parent.grouping_sets().is_empty()
        && !query.has_window_funcs()
        && !query.has_distinct_on()
        && (query.distinct_clause().is_empty() || !is_limited(query))
        && query.rtable().iter().all(|entry| !entry.lateral());
    if !is_plain {
        return not_shippable(
            "a correlated subquery with WITH, LATERAL, DISTINCT, a set operation, a window or grouping sets",
        );
    }
    let to_parent =
        |part: Option<Tree>| part.own_nodes::<pg_sys::Var>().into_iter().filter(|var| var.varlevelsup() == 1).count();
    let filter = query.where_clause();
    let join = match position {
        Position::Lateral(index) => Some(lateral_join(parent, index)?),
        Position::SubLink(_) => None,
    };
    // `LATERAL (SELECT a + b AS c)` gives a name to an expression.
    let is_alias = join == Some(JoinType::JOIN_INNER) && query.rtable().is_empty() && !query.has_aggs();
    let allowed = to_parent(filter) + if is_alias { to_parent(query.target_list().node()) } else { 0 };
    let links = query.own_nodes::<pg_sys::SubLink>();
    if allowed < references || links.iter().any(|link| to_parent(link.testexpr()) > 0) {
        return not_shippable("an outer reference that is not in the WHERE clause of a direct subquery");
    }
    if links.len() > filter.own_nodes::<pg_sys::SubLink>().len() {
        return not_shippable("a subquery outside the WHERE clause of a correlated subquery");
    }
    let is_scalar = matches!(position, Position::SubLink(SubLinkType::EXPR_SUBLINK));
    if is_one_group(query) {
        let targets = query.target_list();
        let is_safe = (is_scalar || join.is_some())
            && query.having_qual().is_none()
            && query.distinct_clause().is_empty()
            && !is_limited(query)
            && targets.into_iter().all(|entry| follows_aggregates(entry.expr()));
        if !is_safe {
            return not_shippable("a correlated aggregate query whose row the engine might lose for an empty input");
        }
    } else if is_scalar && !has_one_row_at_most(query) {
        // The engine would raise the error for outer rows that PostgreSQL never evaluates it for.
        return not_shippable("a correlated scalar subquery that might return more than one row");
    }
    Ok(())
}

/// How a lateral subquery is joined. Inner joins and `LEFT JOIN LATERAL … ON true` are on the whitelist.
fn lateral_join(parent: Tree<Query>, index: i32) -> Shippable<JoinType::Type> {
    let mut kind = JoinType::JOIN_INNER;
    let from = parent.join_items().to_vec();
    let has_it = |side: Tree| side.own_nodes::<pg_sys::RangeTblRef>().iter().any(|to| to.rtindex() == index);
    // Inside a nested join, it could refer to a relation outside that join.
    let is_nested = |side: Tree| side.is::<pg_sys::JoinExpr>() && has_it(side);
    let mut is_safe = !from.iter().skip(1).any(|item| is_nested(*item));
    for join in parent.own_nodes::<pg_sys::JoinExpr>() {
        if has_it(join.rarg()) {
            kind = join.jointype();
            is_safe &= !is_nested(join.rarg()) && joins::is_inner_or_unconditional(join);
        }
    }
    if is_safe { Ok(kind) } else { not_shippable("LATERAL in a nested join, or in an outer join with a condition") }
}

/// Whether an expression is right even though the engine may omit the row of an empty input and return NULL for it. The
/// engine keeps that row for `count` and `coalesce`.
fn follows_aggregates(expression: Tree) -> bool {
    let strict = |function, arguments| functions::is_strict(function).then_some(arguments);
    let arguments = match expression.kind() {
        Kind::Aggref(_) => return true,
        Kind::RelabelType(cast) => return follows_aggregates(cast.arg()),
        Kind::CoalesceExpr(call) => Some(call.args()),
        Kind::OpExpr(operator) => strict(operator.function(), operator.args()),
        Kind::FuncExpr(call) => strict(call.funcid(), call.args()),
        _ => None,
    };
    let follows = |argument: Tree| is_known(argument) || follows_aggregates(argument);
    !is_known(expression) && arguments.is_some_and(|arguments| arguments.iter().all(follows))
}
