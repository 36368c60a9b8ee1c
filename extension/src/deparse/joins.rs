//! Conditions of outer joins, in a form that the engine finds rows by.
//!
//! `a LEFT JOIN b ON b.x = a.x AND a.kind = 1` compares each row of `a` with each of `b` in the engine, since rows of `a` stay whatever
//! `kind` is. `b.x = CASE WHEN a.kind = 1 THEN a.x END` means the same, and is an equality alone.

use pgrx::pg_sys::{self, JoinType, NodeTag as Tag};

use super::operators;
use crate::pg::node::{self, Step};

/// Whether a condition of an outer join has a sub-select that the engine does not take there: one that concerns more than the side
/// whose rows may be missing.
///
/// # Safety
/// A join of the planner's tree.
pub unsafe fn has_odd_sub_select(join: *mut pg_sys::JoinExpr) -> bool {
    // SAFETY: the caller's promise.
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
        // Columns of the join's own level, whatever query they stand in.
        let reads = |one, is_other: bool| {
            node::walk(one, &mut |found, queries| match node::cast::<pg_sys::Var, _>(found, Tag::T_Var) {
                Some(var) if (*var).varlevelsup == queries && other.contains(&(*var).varno) == is_other => Step::Found,
                _ => Step::Into,
            })
        };
        conjuncts((*join).quals).into_iter().any(|one| has_sub_select(one) && (reads(one, false) || !reads(one, true)))
    }
}

/// The join's condition, with what concerns one preserved side alone inside of an equality of both.
///
/// # Safety
/// An outer join of the planner's tree.
pub unsafe fn condition(join: *mut pg_sys::JoinExpr) -> *mut pg_sys::Node {
    // SAFETY: the caller's promise; new nodes around copies.
    unsafe {
        let whole = (*join).quals;
        let mut conditions = conjuncts(whole);
        let sides = [relations((*join).larg), relations((*join).rarg)];
        let not_shippable = match (*join).jointype {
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
        let alone = |side: usize, one: &*mut pg_sys::Node| not_shippable[side] && reads_only(*one, &sides[side]);
        if !(0..2).any(|side| conditions.iter().any(|one| alone(side, one))) {
            return whole;
        }
        let mut operands = [left, right];
        for (side, operand) in operands.iter_mut().enumerate() {
            let (own, others): (Vec<_>, Vec<_>) = conditions.into_iter().partition(|one| alone(side, one));
            conditions = others;
            if !own.is_empty() {
                *operand = when(own, *operand);
            }
        }
        let copy = node::copy(equality);
        // In the order of the operator.
        let is_turned = reads_only(node::members::<pg_sys::Node>((*equality).args)[0], &sides[1]);
        if is_turned {
            operands.reverse();
        }
        (*copy).args = node::list(operands);
        conditions.insert(0, copy.cast());
        pg_sys::make_ands_explicit(node::list(conditions)).cast()
    }
}

/// Conditions that have to hold together.
///
/// # Safety
/// Null, or a condition of the planner's.
pub unsafe fn conjuncts(condition: *mut pg_sys::Node) -> Vec<*mut pg_sys::Node> {
    if condition.is_null() {
        return Vec::new();
    }
    // SAFETY: tags are checked before the casts.
    unsafe {
        if let Some(list) = node::cast::<pg_sys::List, _>(condition, Tag::T_List) {
            return node::members(list);
        }
        match node::cast::<pg_sys::BoolExpr, _>(condition, Tag::T_BoolExpr) {
            Some(all) if (*all).boolop == pg_sys::BoolExprType::AND_EXPR => {
                node::members::<pg_sys::Node>((*all).args).into_iter().flat_map(|one| conjuncts(one)).collect()
            }
            _ => vec![condition],
        }
    }
}

/// Numbers of the relations in a join tree, joins among them.
unsafe fn relations(item: *mut pg_sys::Node) -> Vec<i32> {
    // SAFETY: a join tree has references and joins.
    unsafe {
        match node::cast::<pg_sys::JoinExpr, _>(item, Tag::T_JoinExpr) {
            Some(join) => [relations((*join).larg), relations((*join).rarg), vec![(*join).rtindex]].concat(),
            None => vec![(*item.cast::<pg_sys::RangeTblRef>()).rtindex],
        }
    }
}

/// Whether an expression has columns, all of them of these relations, and no sub-select.
unsafe fn reads_only(expression: *mut pg_sys::Node, relations: &[i32]) -> bool {
    let mut has_columns = false;
    // SAFETY: an expression; the tag is checked before the cast.
    let reads_more = unsafe {
        node::walk(expression, &mut |found, _| match node::cast::<pg_sys::Var, _>(found, Tag::T_Var) {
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

/// The operands of an equality between both sides, left and right.
unsafe fn equality(condition: *mut pg_sys::Node, sides: &[Vec<i32>; 2]) -> Option<[*mut pg_sys::Node; 2]> {
    // SAFETY: the tag is checked before the cast.
    unsafe {
        let operator: *mut pg_sys::OpExpr = node::cast(condition, Tag::T_OpExpr)?;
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

/// `CASE WHEN conditions THEN value END`
unsafe fn when(conditions: Vec<*mut pg_sys::Node>, value: *mut pg_sys::Node) -> *mut pg_sys::Node {
    // SAFETY: fresh nodes around the caller's expressions.
    unsafe {
        let branch: *mut pg_sys::CaseWhen = node::make(Tag::T_CaseWhen);
        (*branch).expr = pg_sys::make_ands_explicit(node::list(conditions));
        (*branch).result = value.cast();
        (*branch).location = -1;
        let case: *mut pg_sys::CaseExpr = node::make(Tag::T_CaseExpr);
        (*case).casetype = pg_sys::exprType(value);
        (*case).casecollid = pg_sys::exprCollation(value);
        (*case).args = node::list([branch]);
        (*case).location = -1;
        case.cast()
    }
}
