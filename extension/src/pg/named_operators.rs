//! Rewrites an expression so that its text means the same under any `search_path`.
//!
//! `IS DISTINCT FROM`, `NULLIF` and `CASE x WHEN` use an equality operator that their syntax cannot qualify. Our functions
//! run with only `pg_catalog` in the path, so the printed form of `state IS DISTINCT FROM 'open'` on a `citext` column would
//! be parsed with the operator of `text`, and be sensitive to case. A comparison of rows names only
//! its first operator. With an operator that is not built in, each of those constructs therefore becomes a searched `CASE`,
//! in which every operator is printed with its schema.

use std::ptr::null_mut;

use pgrx::pg_sys::{self};

use super::{
    catalog::is_built_in,
    functions,
    tree::{Kind, Tree},
    types,
};

/// Returns an equivalent of an expression or a query, which may evaluate an operand more than once.
pub fn of(expression: Tree) -> Tree {
    // SAFETY: an equivalent expression has the same type.
    let copy = unsafe { expression.map_children(of) };
    let build = copy.builder();
    match copy.kind() {
        Kind::CaseExpr(case) => {
            make_searched(case);
            copy
        }
        Kind::RowCompareExpr(rows) if !rows.opnos().iter().all(is_built_in) => by_columns(rows, 0),
        Kind::NullIfExpr(call) if !is_built_in(call.opno()) => {
            let value = call.args().at(0);
            // Another collation than that of the type would be printed as an explicit one.
            let null = build.null(value.type_oid(), value.typmod(), types::collation(value.type_oid()));
            build.case(equality(call), null, Some(value))
        }
        Kind::DistinctExpr(call) if !is_built_in(call.opno()) => {
            let null_tests = || call.args().iter().map(|operand| build.is_null(operand));
            build.case(build.or(null_tests()), build.not(build.and(null_tests())), Some(build.not(equality(call))))
        }
        _ => copy,
    }
}

/// Returns the comparison that `NULLIF` or `IS DISTINCT FROM` makes.
fn equality(call: Tree<pg_sys::OpExpr>) -> Tree {
    // SAFETY: both kinds of node use the struct of an operator, and their operator returns a boolean.
    unsafe { call.builder().make(pg_sys::OpExpr { opresulttype: pg_sys::BOOLOID, ..*call.as_ptr() }) }.node()
}

/// Compares two rows from a column on. The first pair of values that are not equal decides.
fn by_columns(rows: Tree<pg_sys::RowCompareExpr>, at: usize) -> Tree {
    let (build, operator, collation) = (rows.builder(), rows.opnos().at(at), rows.inputcollids().at(at));
    // SAFETY: the operator is that of the column, or a member of its B-tree family with the same input types.
    let apply = |operator| unsafe { build.comparison(operator, collation, rows.largs().at(at), rows.rargs().at(at)) };
    if at + 1 == rows.opnos().len() {
        return apply(operator);
    }
    let member = functions::FamilyMember::of(operator, rows.opfamilies().at(at));
    let equality = member.with_strategy(pg_sys::BTEqualStrategyNumber);
    build.case(apply(equality), by_columns(rows, at + 1), Some(apply(operator)))
}

/// Puts the operand of a simple `CASE` into each of its conditions, unless their operators are built in.
fn make_searched(case: Tree<pg_sys::CaseExpr>) {
    let is_plain = |when: Tree<pg_sys::CaseWhen>| {
        when.expr().downcast::<pg_sys::OpExpr>().is_some_and(|it| is_built_in(it.opno()))
    };
    if case.args().iter().all(is_plain) {
        return;
    }
    let operand = case.arg();
    // SAFETY: the first placeholder of each condition stands for the operand, so the node keeps its meaning.
    unsafe {
        (*case.as_ptr()).arg = null_mut();
        for when in case.args() {
            let mut unplaced = operand;
            (*when.as_ptr()).expr = place_operand(when.expr(), &mut unplaced).as_ptr().cast();
        }
    }
}

/// Replaces only the first placeholder. A later one belongs to another construct, such as the cast of an array.
///
/// # Safety
/// The operand has the type of that placeholder.
unsafe fn place_operand<'a>(found: Tree<'a>, unplaced: &mut Option<Tree<'a>>) -> Tree<'a> {
    match found.kind() {
        Kind::CaseTestExpr(_) => unplaced.take().unwrap_or(found),
        Kind::Query(_) => found,
        _ if unplaced.is_none() => found,
        // SAFETY: only the placeholder is replaced, and it keeps its type.
        _ => unsafe { found.map_children(|child| place_operand(child, unplaced)) },
    }
}
