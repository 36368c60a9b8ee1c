//! The whitelist of query shapes.
//!
//! The other modules decide whether the engine computes an expression as PostgreSQL does. This one decides whether it
//! also combines the queries of a statement in the same way. A statement cannot be written without a [`Shape`].

use pgrx::pg_sys::{self, Node, NodeTag as Tag, Query};

use super::{
    constants::Known,
    correlation::{self, Position},
    expression::{Shippable, not_shippable},
    inspect::{has_one_row_at_most, is_limited, is_one_group, own_nodes, row_count},
};
use crate::pg::{
    catalog,
    node::{self, Step},
};

/// The most operands of AND and OR in one condition. The engine's planning time grows with the square of their number.
pub const OPERANDS_MAX: usize = 200;

/// What becomes of the order in which a query returns its rows. PostgreSQL keeps the order of a sorted subquery, and
/// applications rely on that.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Order {
    /// The result of the statement does not depend on it.
    Ignored,
    /// It matters, and the engine preserves it, because only projections and LIMIT follow.
    Preserved,
    /// It matters, and the engine may change it.
    Lost,
}

/// How the statement uses one of its queries.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Use {
    query: *mut Query,
    order: Order,
    /// OR, CASE or a similar construct may keep PostgreSQL from running the query.
    is_guarded: bool,
}

/// A statement whose shape is on the whitelist.
#[derive(Default)]
pub struct Shape {
    uses: Vec<Use>,
}

impl Shape {
    /// # Safety
    /// `query` is a valid query tree that outlives the result.
    pub unsafe fn check(query: *mut Query) -> Shippable<Self> {
        let mut shape = Self { uses: Vec::new() };
        // SAFETY: the tree is valid, and it is only read.
        unsafe {
            if correlation::is_correlated(query) {
                return not_shippable("a reference to an outer query");
            }
            shape.add(Use { query, order: Order::Preserved, is_guarded: false }, &[])?;
        }
        Ok(shape)
    }

    /// False for a WITH query that nothing refers to. PostgreSQL neither runs it nor checks its privileges.
    pub fn is_used(&self, query: *mut Query) -> bool {
        self.uses.iter().any(|used| used.query == query)
    }

    /// Whether the engine must return the rows of a subquery in its order.
    pub fn keeps_order(&self, query: *mut Query) -> bool {
        self.uses.iter().any(|used| used.query == query && used.order == Order::Preserved)
    }

    pub fn is_guarded(&self, query: *mut Query) -> bool {
        self.uses.iter().any(|used| used.query == query && used.is_guarded)
    }

    /// Checks a query and those that it uses. `outer` holds the queries around it, outermost first.
    unsafe fn add(&mut self, used: Use, outer: &[*mut Query]) -> Shippable<()> {
        if self.uses.contains(&used) {
            return Ok(());
        }
        self.uses.push(used);
        let query = used.query;
        let levels = [outer, &[query]].concat();
        // SAFETY: all nodes belong to the valid tree, and each field is read for the kind of entry that has it.
        unsafe {
            pg_sys::check_stack_depth();
            check_clauses(query)?;
            check_conditions(query)?;
            if used.order == Order::Lost && !(*query).sortClause.is_null() && !has_one_row_at_most(query) {
                return not_shippable("a sorted subquery whose order the engine might not preserve");
            }
            let order = input_order(query, used.order);
            for (entry, index) in node::members::<pg_sys::RangeTblEntry>((*query).rtable).into_iter().zip(1..) {
                match (*entry).rtekind {
                    pg_sys::RTEKind::RTE_SUBQUERY => {
                        if (*entry).lateral {
                            correlation::check((*entry).subquery, query, Position::Lateral(index))?;
                        }
                        self.add(Use { query: (*entry).subquery, order, ..used }, &levels)?;
                    }
                    pg_sys::RTEKind::RTE_CTE => {
                        let levels = &levels[..levels.len().saturating_sub((*entry).ctelevelsup as usize)];
                        let Some(with) = levels.last().and_then(|owner| with_query(*owner, entry)) else {
                            return not_shippable("a reference to an outer query");
                        };
                        // The engine may materialize it, in any order.
                        let order = if order == Order::Ignored { order } else { Order::Lost };
                        self.add(Use { query: with, order, ..used }, levels)?;
                    }
                    _ => {}
                }
            }
            let guarded = guarded_sub_links(query);
            for link in own_nodes::<pg_sys::SubLink>(query.cast(), Tag::T_SubLink) {
                let inner = (*link).subselect.cast();
                correlation::check(inner, query, Position::SubLink((*link).subLinkType))?;
                let is_guarded = used.is_guarded || guarded.contains(&link);
                self.add(Use { query: inner, order: Order::Ignored, is_guarded }, &levels)?;
            }
        }
        Ok(())
    }
}

/// Checks the clauses of one query, whatever expressions they hold.
unsafe fn check_clauses(query: *mut Query) -> Shippable<()> {
    // SAFETY: the query is valid, and its lists hold the node types that are named.
    unsafe {
        if (*query).commandType != pg_sys::CmdType::CMD_SELECT || (*query).hasModifyingCTE {
            return not_shippable("a data-modifying statement in WITH");
        }
        row_count((*query).limitCount)?;
        row_count((*query).limitOffset)?;
        for window in node::members::<pg_sys::WindowClause>((*query).windowClause) {
            row_count((*window).startOffset)?;
            row_count((*window).endOffset)?;
        }
        // The engine knows that such a query is grouped only by an aggregate in its text.
        let targets = node::members::<pg_sys::TargetEntry>((*query).targetList).into_iter();
        let mut written =
            targets.filter(|entry| !(**entry).resjunk).map(|entry| entry.cast()).chain([(*query).havingQual]);
        if is_one_group(query) && !written.any(|part| pg_sys::contain_aggs_of_level(part, 0)) {
            return not_shippable("an aggregate query that returns no aggregate");
        }
    }
    Ok(())
}

unsafe fn check_conditions(query: *mut Query) -> Shippable<()> {
    // SAFETY: the query is valid, and each cast follows a check of the tag.
    unsafe {
        let mut filters = vec![(*(*query).jointree).quals, (*query).havingQual];
        filters.extend(own_nodes::<pg_sys::JoinExpr>(query.cast(), Tag::T_JoinExpr).iter().map(|join| (**join).quals));
        check_connectives(query.cast(), filters)
    }
}

/// Checks a condition of a foreign scan.
///
/// # Safety
/// `condition` is a valid expression tree.
pub unsafe fn check_filter(condition: *mut Node) -> Shippable<()> {
    // SAFETY: the tree is valid.
    unsafe {
        if node::is_deep(condition) {
            return not_shippable("a deeply nested expression");
        }
        check_connectives(condition, vec![condition])
    }
}

/// Whether a condition is too long or too deeply nested for the engine's planner. Its subqueries are not counted.
unsafe fn is_too_large(condition: *mut Node) -> bool {
    let mut operands = 0;
    // SAFETY: the cast follows a check of the tag, and a BoolExpr has at least one argument.
    unsafe {
        node::walk(condition, &mut |found, _| match (*found).type_ {
            Tag::T_Query => Step::Past,
            Tag::T_BoolExpr => {
                operands += (*(*found.cast::<pg_sys::BoolExpr>()).args).length as usize;
                if operands > OPERANDS_MAX { Step::Found } else { Step::Into }
            }
            _ => Step::Into,
        }) || node::is_deep(condition)
    }
}

/// Checks the uses of AND, OR and NOT in a tree. In `filters`, NULL has the same effect as false.
unsafe fn check_connectives(tree: *mut Node, mut filters: Vec<*mut Node>) -> Shippable<()> {
    // SAFETY: the tree is valid, and only nodes with the given tag are returned.
    unsafe {
        for condition in own_nodes::<pg_sys::BoolExpr>(tree, Tag::T_BoolExpr) {
            if is_too_large(condition.cast()) {
                return not_shippable(format!("a condition with more than {OPERANDS_MAX} operands"));
            }
            if (*condition).boolop != pg_sys::BoolExprType::NOT_EXPR && filters.contains(&condition.cast()) {
                filters.extend(node::members::<Node>((*condition).args));
            } else if (*condition).boolop == pg_sys::BoolExprType::OR_EXPR && has_null_pair(condition) {
                // The engine rewrites `a = b OR (a IS NULL AND b IS NULL)` to IS NOT DISTINCT FROM, which is never
                // NULL.
                return not_shippable("a comparison that treats NULLs as equal, outside WHERE and ON");
            }
        }
    }
    Ok(())
}

/// Whether a condition contains an AND of two tests for NULL.
unsafe fn has_null_pair(condition: *mut pg_sys::BoolExpr) -> bool {
    // SAFETY: the condition is valid, and only nodes with the given tag are returned.
    unsafe {
        own_nodes::<pg_sys::BoolExpr>(condition.cast(), Tag::T_BoolExpr).into_iter().any(|both| {
            let tests = |tag| own_nodes::<Node>(both.cast(), tag).len();
            (*both).boolop == pg_sys::BoolExprType::AND_EXPR && tests(Tag::T_NullTest) + tests(Tag::T_BooleanTest) >= 2
        })
    }
}

/// What becomes of the order of the rows in a query's FROM clause, given what becomes of the order of its result.
unsafe fn input_order(query: *mut Query, result: Order) -> Order {
    // SAFETY: the query is valid, and its join tree holds nodes.
    unsafe {
        // An aggregate that depends on the order of a subquery is shippable only with its own ORDER BY.
        if (*query).hasAggs {
            return Order::Ignored;
        }
        if (*query).hasWindowFuncs || (*query).hasDistinctOn {
            return Order::Lost;
        }
        if !(*query).sortClause.is_null() || (result == Order::Ignored && !is_limited(query)) {
            return Order::Ignored;
        }
        let from = node::members::<Node>((*(*query).jointree).fromlist);
        // The engine evaluates subqueries and IN lists as joins.
        let is_projection = matches!(from[..], [only] if (*only).type_ == Tag::T_RangeTblRef)
            && (*(*query).jointree).quals.is_null()
            && (*query).groupClause.is_null()
            && (*query).distinctClause.is_null()
            && !(*query).hasSubLinks
            && own_nodes::<Node>(query.cast(), Tag::T_ScalarArrayOpExpr).is_empty();
        if is_projection && result != Order::Lost { Order::Preserved } else { Order::Lost }
    }
}

/// The sublinks of a query that PostgreSQL may skip because of another operand.
unsafe fn guarded_sub_links(query: *mut Query) -> Vec<*mut pg_sys::SubLink> {
    // SAFETY: the query is valid, and only nodes with the given tag are returned.
    unsafe {
        if !(*query).hasSubLinks {
            return Vec::new();
        }
        let may_skip = |condition: &*mut pg_sys::BoolExpr| {
            (**condition).boolop == pg_sys::BoolExprType::OR_EXPR
                || node::members::<Node>((**condition).args).into_iter().any(|operand| Known::check(operand).is_some())
        };
        let conditions =
            own_nodes(query.cast(), Tag::T_BoolExpr).into_iter().filter(may_skip).map(|found| found.cast());
        let choices = [Tag::T_CaseExpr, Tag::T_CoalesceExpr].into_iter().flat_map(|tag| own_nodes(query.cast(), tag));
        conditions.chain(choices).flat_map(|guard| own_nodes(guard, Tag::T_SubLink)).collect()
    }
}

/// The WITH query of `owner` that a range table entry refers to.
unsafe fn with_query(owner: *mut Query, entry: *mut pg_sys::RangeTblEntry) -> Option<*mut Query> {
    // SAFETY: the entry is of kind RTE_CTE, so it has a name.
    unsafe {
        let name = catalog::text((*entry).ctename);
        let all = node::members::<pg_sys::CommonTableExpr>((*owner).cteList);
        node::cast::<pg_sys::Query>((*all.into_iter().find(|with| catalog::text((**with).ctename) == name)?).ctequery)
    }
}
