//! Rewrites outer join conditions so that the engine can use a hash join.
//!
//! For `a LEFT JOIN b ON b.x = a.x AND a.kind = 1`, the engine compares every pair of rows, because it cannot filter
//! the preserved side by `kind`. The equivalent `b.x = CASE WHEN a.kind = 1 THEN a.x END` is a plain equality.

use pgrx::pg_sys::{self, JoinType, NodeTag as Tag};

use super::operators;
use crate::pg::node::{self, Step};

/// Whether an outer join condition has a subquery that the engine does not support there. A conjunct with a subquery
/// must refer to the nullable side and to no other.
///
/// # Safety
/// `join` is a valid JoinExpr.
pub unsafe fn has_unsupported_sublink(join: *mut pg_sys::JoinExpr) -> bool {
    // SAFETY: `join` and its children are valid nodes. Each cast follows a check of the node tag.
    unsafe {
        let other = match (*join).jointype {
            JoinType::JOIN_LEFT => relations((*join).rarg),
            JoinType::JOIN_RIGHT => relations((*join).larg),
            JoinType::JOIN_FULL => Vec::new(),
            _ => return false,
        };
        let has_sub_select = |one| {
            node::walk(one, &mut |found, _| if (*found).type_ == Tag::T_SubLink { Step::Found } else { Step::Into })
        };
        // Finds references to the join's query level, including those in subqueries.
        let reads = |one, is_other: bool| {
            node::walk(one, &mut |found, queries| match node::cast::<pg_sys::Var>(found) {
                Some(var) if (*var).varlevelsup == queries && other.contains(&(*var).varno) == is_other => Step::Found,
                _ => Step::Into,
            })
        };
        conjuncts((*join).quals).into_iter().any(|one| has_sub_select(one) && (reads(one, false) || !reads(one, true)))
    }
}

/// Returns the join condition, with the conjuncts that refer only to a preserved side folded into an equijoin clause.
///
/// # Safety
/// `join` is a valid JoinExpr.
pub unsafe fn condition(join: *mut pg_sys::JoinExpr) -> *mut pg_sys::Node {
    // SAFETY: `join` is valid, and only new nodes and copies are modified.
    unsafe {
        let whole = (*join).quals;
        let mut conditions = conjuncts(whole);
        let sides = [relations((*join).larg), relations((*join).rarg)];
        let is_preserved = match (*join).jointype {
            JoinType::JOIN_LEFT => [true, false],
            JoinType::JOIN_RIGHT => [false, true],
            JoinType::JOIN_FULL => [true, true],
            _ => return whole,
        };
        let Some((at, [left, right])) =
            conditions.iter().enumerate().find_map(|(at, one)| Some((at, equality(*one, &sides)?)))
        else {
            return whole;
        };
        let equality: *mut pg_sys::OpExpr = conditions.remove(at).cast();
        let is_one_sided = |side: usize, one: &*mut pg_sys::Node| is_preserved[side] && reads_only(*one, &sides[side]);
        if !(0..2).any(|side| conditions.iter().any(|one| is_one_sided(side, one))) {
            return whole;
        }
        let mut operands = [left, right];
        for (side, operand) in operands.iter_mut().enumerate() {
            let (own, others): (Vec<_>, Vec<_>) = conditions.into_iter().partition(|one| is_one_sided(side, one));
            conditions = others;
            if !own.is_empty() {
                *operand = when(own, *operand);
            }
        }
        let copy = node::copy(equality);
        // Restore the operator's original argument order.
        let is_commuted = reads_only(node::members::<pg_sys::Node>((*equality).args)[0], &sides[1]);
        if is_commuted {
            operands.reverse();
        }
        (*copy).args = node::list(operands);
        conditions.insert(0, copy.cast());
        pg_sys::make_ands_explicit(node::list(conditions)).cast()
    }
}

/// Whether a join is an inner join or `LEFT JOIN … ON true`.
///
/// # Safety
/// `join` is a valid JoinExpr.
pub unsafe fn is_inner_or_unconditional(join: &pg_sys::JoinExpr) -> bool {
    // SAFETY: the cast follows a check of the tag.
    let is_true = unsafe {
        node::cast::<pg_sys::Const>(join.quals)
            .is_some_and(|constant| !(*constant).constisnull && (*constant).constvalue.value() != 0)
    };
    join.jointype == JoinType::JOIN_INNER || (join.jointype == JoinType::JOIN_LEFT && is_true)
}

/// Splits a condition into its ANDed parts.
///
/// # Safety
/// `condition` is null, a valid expression tree or a list of such trees.
pub unsafe fn conjuncts(condition: *mut pg_sys::Node) -> Vec<*mut pg_sys::Node> {
    if condition.is_null() {
        return Vec::new();
    }
    // SAFETY: the expression tree is valid. Each cast follows a check of the node tag.
    unsafe {
        if let Some(list) = node::cast::<pg_sys::List>(condition) {
            return node::members(list);
        }
        match node::cast::<pg_sys::BoolExpr>(condition) {
            Some(all) if (*all).boolop == pg_sys::BoolExprType::AND_EXPR => {
                node::members::<pg_sys::Node>((*all).args).into_iter().flat_map(|one| conjuncts(one)).collect()
            }
            _ => vec![condition],
        }
    }
}

/// Returns the range table indexes in a join tree, including those of the joins.
///
/// # Safety
/// `item` is a node of a join tree.
pub unsafe fn relations(item: *mut pg_sys::Node) -> Vec<i32> {
    // SAFETY: each node of the join tree is a JoinExpr or a RangeTblRef.
    unsafe {
        match node::cast::<pg_sys::JoinExpr>(item) {
            Some(join) => [relations((*join).larg), relations((*join).rarg), vec![(*join).rtindex]].concat(),
            None => vec![(*item.cast::<pg_sys::RangeTblRef>()).rtindex],
        }
    }
}

/// Whether an expression has at least one column, only columns of these relations, and no subquery.
///
/// # Safety
/// `expression` is a valid expression tree.
pub unsafe fn reads_only(expression: *mut pg_sys::Node, relations: &[i32]) -> bool {
    let mut has_columns = false;
    // SAFETY: the expression tree is valid. Each cast follows a check of the node tag.
    let reads_more = unsafe {
        node::walk(expression, &mut |found, _| match node::cast::<pg_sys::Var>(found) {
            Some(var) if (*var).varlevelsup == 0 && relations.contains(&(*var).varno) => {
                has_columns = true;
                Step::Past
            }
            Some(_) => Step::Found,
            None if (*found).type_ == Tag::T_SubLink => Step::Found,
            None => Step::Into,
        })
    };
    has_columns && !reads_more
}

/// Returns the operands of an equijoin clause, with that of the join's left side first.
unsafe fn equality(condition: *mut pg_sys::Node, sides: &[Vec<i32>; 2]) -> Option<[*mut pg_sys::Node; 2]> {
    // SAFETY: the tag is checked before the cast.
    unsafe {
        let operator: *mut pg_sys::OpExpr = node::cast::<pg_sys::OpExpr>(condition)?;
        if operators::operator(pg_sys::get_opcode((*operator).opno))?.symbol != "=" {
            return None;
        }
        let [one, other] = node::members::<pg_sys::Node>((*operator).args)[..] else { return None };
        match () {
            () if reads_only(one, &sides[0]) && reads_only(other, &sides[1]) => Some([one, other]),
            () if reads_only(one, &sides[1]) && reads_only(other, &sides[0]) => Some([other, one]),
            () => None,
        }
    }
}

/// Builds `CASE WHEN conditions THEN value END`.
unsafe fn when(conditions: Vec<*mut pg_sys::Node>, value: *mut pg_sys::Node) -> *mut pg_sys::Node {
    // SAFETY: the input expressions are valid, and each new node has the tag of its type.
    unsafe {
        let branch = node::make::<pg_sys::CaseWhen>();
        (*branch).expr = pg_sys::make_ands_explicit(node::list(conditions));
        (*branch).result = value.cast();
        (*branch).location = -1;
        let case = node::make::<pg_sys::CaseExpr>();
        (*case).casetype = pg_sys::exprType(value);
        (*case).casecollid = pg_sys::exprCollation(value);
        (*case).args = node::list([branch]);
        (*case).location = -1;
        case.cast()
    }
}
