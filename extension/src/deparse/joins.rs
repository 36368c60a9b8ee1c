//! Rewrites outer join conditions so that the engine can use a hash join.
//!
//! For `a LEFT JOIN b ON b.x = a.x AND a.kind = 1`, the engine compares every pair of rows, because it cannot filter
//! the preserved side by `kind`. The equivalent `b.x = CASE WHEN a.kind = 1 THEN a.x END` is a plain equality.

use pgrx::pg_sys::{self, JoinType};

use super::operators;
use crate::pg::tree::{Step, Tree, Walk};

/// Whether an outer join condition has a subquery that the engine does not support there. A conjunct with a subquery
/// must refer to the nullable side and to no other.
pub fn has_unsupported_sublink(join: Tree<pg_sys::JoinExpr>) -> bool {
    let other = match join.jointype() {
        JoinType::JOIN_LEFT => relations(join.rarg()),
        JoinType::JOIN_RIGHT => relations(join.larg()),
        JoinType::JOIN_FULL => Vec::new(),
        _ => return false,
    };
    let has_sub_select = |one: Tree| one.has_node(Tree::is::<pg_sys::SubLink>);
    // Finds references to the join's query level, including those in subqueries.
    let reads = |one: Tree, is_other: bool| {
        one.walk(|found, queries| match found.downcast::<pg_sys::Var>() {
            Some(var) if var.varlevelsup() == queries && other.contains(&var.varno()) == is_other => Step::Found,
            _ => Step::Into,
        })
    };
    conjuncts(join.quals()).into_iter().any(|one| has_sub_select(one) && (reads(one, false) || !reads(one, true)))
}

/// Returns the join condition, with the conjuncts that refer only to a preserved side folded into an equijoin clause.
pub fn condition(join: Tree<pg_sys::JoinExpr>) -> Option<Tree> {
    let (build, whole) = (join.builder(), join.quals());
    let mut conditions = conjuncts(whole);
    let sides = [relations(join.larg()), relations(join.rarg())];
    let is_preserved = match join.jointype() {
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
    let equality = conditions.remove(at).expect_kind::<pg_sys::OpExpr>();
    let is_one_sided = |side: usize, one: &Tree| is_preserved[side] && reads_only(*one, &sides[side]);
    if !(0..2).any(|side| conditions.iter().any(|one| is_one_sided(side, one))) {
        return whole;
    }
    let mut operands = [left, right];
    for (side, operand) in operands.iter_mut().enumerate() {
        let (own, others): (Vec<_>, Vec<_>) = conditions.into_iter().partition(|one| is_one_sided(side, one));
        conditions = others;
        if !own.is_empty() {
            *operand = build.case(build.and(own), *operand, None);
        }
    }
    // Restore the operator's original argument order.
    let is_commuted = reads_only(equality.args().at(0), &sides[1]);
    if is_commuted {
        operands.reverse();
    }
    conditions.insert(0, build.with_operands(equality, operands));
    Some(build.and(conditions))
}

/// Whether a join is an inner join or `LEFT JOIN … ON true`.
pub fn is_inner_or_unconditional(join: Tree<pg_sys::JoinExpr>) -> bool {
    let constant = join.quals().and_then(Tree::downcast::<pg_sys::Const>);
    let is_true = constant.and_then(Tree::datum).is_some_and(|value| value.value() != 0);
    join.jointype() == JoinType::JOIN_INNER || (join.jointype() == JoinType::JOIN_LEFT && is_true)
}

/// Splits a condition into its ANDed parts.
pub fn conjuncts<'a>(condition: impl Walk<'a>) -> Vec<Tree<'a>> {
    let Some(condition) = condition.root() else { return Vec::new() };
    if let Some(list) = condition.as_list() {
        return list.to_vec();
    }
    match condition.downcast::<pg_sys::BoolExpr>() {
        Some(all) if all.boolop() == pg_sys::BoolExprType::AND_EXPR => all.args().iter().flat_map(conjuncts).collect(),
        _ => vec![condition],
    }
}

/// Returns the range table indexes in a join tree, including those of the joins.
pub fn relations(item: Tree) -> Vec<i32> {
    match item.downcast::<pg_sys::JoinExpr>() {
        Some(join) => [relations(join.larg()), relations(join.rarg()), vec![join.rtindex()]].concat(),
        None => vec![item.expect_kind::<pg_sys::RangeTblRef>().rtindex()],
    }
}

/// Whether an expression has at least one column, only columns of these relations, and no subquery.
pub fn reads_only<'a>(expression: impl Walk<'a>, relations: &[i32]) -> bool {
    let mut has_columns = false;
    let reads_more = expression.walk(|found, _| match found.downcast::<pg_sys::Var>() {
        Some(var) if var.varlevelsup() == 0 && relations.contains(&var.varno()) => {
            has_columns = true;
            Step::Past
        }
        Some(_) => Step::Found,
        None if found.is::<pg_sys::SubLink>() => Step::Found,
        None => Step::Into,
    });
    has_columns && !reads_more
}

/// Returns the operands of an equijoin clause, with that of the join's left side first.
fn equality<'a>(condition: Tree<'a>, sides: &[Vec<i32>; 2]) -> Option<[Tree<'a>; 2]> {
    let operator = condition.downcast::<pg_sys::OpExpr>()?;
    if operators::operator(operator.function())?.symbol != "=" {
        return None;
    }
    let [one, other] = operator.args().exactly()?;
    match () {
        () if reads_only(one, &sides[0]) && reads_only(other, &sides[1]) => Some([one, other]),
        () if reads_only(one, &sides[1]) && reads_only(other, &sides[0]) => Some([other, one]),
        () => None,
    }
}
