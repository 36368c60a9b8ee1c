//! The whitelist of correlated subqueries.
//!
//! PostgreSQL runs a correlated subquery once for each outer row. The engine rewrites it to a join instead, and that
//! rewrite has returned wrong rows for WITH queries, for aggregates over no rows and for outer references in nested
//! queries. Only the simple forms below are therefore pushed down.

use pgrx::pg_sys::{self, JoinType, Node, NodeTag as Tag, Query, SubLinkType};

use super::{
    constants::is_known,
    expression::{Shippable, not_shippable},
    inspect::{has_one_row_at_most, is_limited, is_one_group, own_nodes},
    joins,
};
use crate::pg::node;

/// Where a subquery is in its parent.
#[derive(Clone, Copy)]
pub enum Position {
    SubLink(SubLinkType::Type),
    /// In FROM, with this range table index.
    Lateral(i32),
}

/// Whether a query refers to a column of an outer query.
///
/// # Safety
/// `query` is a valid query tree.
pub unsafe fn is_correlated(query: *mut Query) -> bool {
    // SAFETY: the tree is valid, and it is only read.
    unsafe { node::outer_references(query) > 0 }
}

/// Accepts a subquery that is not correlated, or that is correlated in one of the forms on the whitelist.
///
/// # Safety
/// `query` is a subquery of the valid query `parent`, in the given position.
pub unsafe fn check(query: *mut Query, parent: *mut Query, position: Position) -> Shippable<()> {
    // SAFETY: all nodes belong to the valid tree, and only nodes with the given tag are returned.
    unsafe {
        let references = node::outer_references(query);
        if references == 0 {
            return Ok(());
        }
        let is_plain = (*query).cteList.is_null()
            && (*query).setOperations.is_null()
            && (*query).groupingSets.is_null()
            && (*parent).groupingSets.is_null()
            && !(*query).hasWindowFuncs
            && !(*query).hasDistinctOn
            && ((*query).distinctClause.is_null() || !is_limited(query))
            && node::members::<pg_sys::RangeTblEntry>((*query).rtable).into_iter().all(|entry| !(*entry).lateral);
        if !is_plain {
            return not_shippable(
                "a correlated subquery with WITH, LATERAL, DISTINCT, a set operation, a window or grouping sets",
            );
        }
        let to_parent = |part: *mut Node| {
            own_nodes::<pg_sys::Var>(part, Tag::T_Var).into_iter().filter(|var| (**var).varlevelsup == 1).count()
        };
        let filter = (*(*query).jointree).quals;
        let join = match position {
            Position::Lateral(index) => Some(lateral_join(parent, index)?),
            Position::SubLink(_) => None,
        };
        // `LATERAL (SELECT a + b AS c)` gives a name to an expression.
        let is_alias = join == Some(JoinType::JOIN_INNER) && (*query).rtable.is_null() && !(*query).hasAggs;
        let allowed = to_parent(filter) + if is_alias { to_parent((*query).targetList.cast()) } else { 0 };
        let links = own_nodes::<pg_sys::SubLink>(query.cast(), Tag::T_SubLink);
        if allowed < references || links.iter().any(|link| to_parent((**link).testexpr) > 0) {
            return not_shippable("an outer reference that is not in the WHERE clause of a direct subquery");
        }
        if links.len() > own_nodes::<Node>(filter, Tag::T_SubLink).len() {
            return not_shippable("a subquery outside the WHERE clause of a correlated subquery");
        }
        let is_scalar = matches!(position, Position::SubLink(SubLinkType::EXPR_SUBLINK));
        if is_one_group(query) {
            let targets = node::members::<pg_sys::TargetEntry>((*query).targetList);
            let is_safe = (is_scalar || join.is_some())
                && (*query).havingQual.is_null()
                && (*query).distinctClause.is_null()
                && !is_limited(query)
                && targets.into_iter().all(|entry| follows_aggregates((*entry).expr.cast()));
            if !is_safe {
                return not_shippable(
                    "a correlated aggregate query whose row the engine might lose for an empty input",
                );
            }
        } else if is_scalar && !has_one_row_at_most(query) {
            // The engine would raise the error for outer rows that PostgreSQL never evaluates it for.
            return not_shippable("a correlated scalar subquery that might return more than one row");
        }
    }
    Ok(())
}

/// How a lateral subquery is joined. Inner joins and `LEFT JOIN LATERAL … ON true` are on the whitelist.
unsafe fn lateral_join(parent: *mut Query, index: i32) -> Shippable<JoinType::Type> {
    // SAFETY: a join tree holds joins and references, and each cast follows a check of the tag.
    unsafe {
        let mut kind = JoinType::JOIN_INNER;
        let from = node::members::<Node>((*(*parent).jointree).fromlist);
        let has_it =
            |side| own_nodes::<pg_sys::RangeTblRef>(side, Tag::T_RangeTblRef).iter().any(|to| (**to).rtindex == index);
        // Inside a nested join, it could refer to a relation outside that join.
        let is_nested = |side: *mut Node| (*side).type_ == Tag::T_JoinExpr && has_it(side);
        let mut is_safe = !from.iter().skip(1).any(|item| is_nested(*item));
        for join in own_nodes::<pg_sys::JoinExpr>(parent.cast(), Tag::T_JoinExpr) {
            if has_it((*join).rarg) {
                kind = (*join).jointype;
                is_safe &= !is_nested((*join).rarg) && joins::is_inner_or_unconditional(&*join);
            }
        }
        if is_safe { Ok(kind) } else { not_shippable("LATERAL in a nested join, or in an outer join with a condition") }
    }
}

/// Whether an expression is right even though the engine may omit the row of an empty input and return NULL for it. The
/// engine keeps that row for `count` and `coalesce`.
unsafe fn follows_aggregates(expression: *mut Node) -> bool {
    // SAFETY: each cast follows a check of the tag.
    unsafe {
        let strict = |function, arguments| pg_sys::func_strict(function).then_some(arguments);
        let arguments = match (*expression).type_ {
            Tag::T_Aggref => return true,
            Tag::T_RelabelType => return follows_aggregates((*expression.cast::<pg_sys::RelabelType>()).arg.cast()),
            Tag::T_CoalesceExpr => Some((*expression.cast::<pg_sys::CoalesceExpr>()).args),
            Tag::T_OpExpr => {
                let operator = expression.cast::<pg_sys::OpExpr>();
                strict(pg_sys::get_opcode((*operator).opno), (*operator).args)
            }
            Tag::T_FuncExpr => {
                let call = expression.cast::<pg_sys::FuncExpr>();
                strict((*call).funcid, (*call).args)
            }
            _ => None,
        };
        let follows = |argument: *mut Node| is_known(argument) || follows_aggregates(argument);
        !is_known(expression) && arguments.is_some_and(|arguments| node::members(arguments).into_iter().all(follows))
    }
}
