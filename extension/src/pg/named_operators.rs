//! Rewrites an expression so that its text means the same under any `search_path`.
//!
//! `IS DISTINCT FROM`, `NULLIF` and `CASE x WHEN` use an equality operator that their syntax cannot qualify. Our functions
//! run with only `pg_catalog` in the path, so the printed form of `state IS DISTINCT FROM 'open'` on a `citext` column would
//! be parsed with the operator of `text`, and be sensitive to case. Each of those constructs therefore becomes a searched
//! `CASE`, in which the operator is printed with its schema.

use std::{ffi::c_void, ptr::null_mut};

use pgrx::{
    pg_guard,
    pg_sys::{self, BoolExprType, Node, NodeTag as Tag},
};

use super::node;

/// Returns an equivalent of an expression, which may evaluate an operand more than once.
///
/// # Safety
/// `expression` is null or a node.
pub unsafe fn of(expression: *mut Node) -> *mut Node {
    // SAFETY: the mutator needs no context.
    unsafe { rewrite(expression, null_mut()) }
}

#[pg_guard]
unsafe extern "C-unwind" fn rewrite(found: *mut Node, context: *mut c_void) -> *mut Node {
    // SAFETY: each cast follows a check of the tag. Both comparisons have the layout of `OpExpr`, with two operands.
    unsafe {
        let found = pg_sys::expression_tree_mutator_impl(found, Some(rewrite), context);
        if let Some(case) = node::cast::<pg_sys::CaseExpr, _>(found, Tag::T_CaseExpr) {
            make_searched(case);
        }
        let comparison = [Tag::T_DistinctExpr, Tag::T_NullIfExpr].into_iter().find_map(|tag| node::cast(found, tag));
        let Some(equal): Option<*mut pg_sys::OpExpr> = comparison else { return found };
        let (tag, operands) = ((*found).type_, node::members::<Node>((*equal).args));
        ((*found).type_, (*equal).opresulttype) = (Tag::T_OpExpr, pg_sys::BOOLOID);
        if tag == Tag::T_NullIfExpr {
            let value = operands[0];
            let null =
                pg_sys::makeNullConst(pg_sys::exprType(value), pg_sys::exprTypmod(value), pg_sys::exprCollation(value));
            return choice(found, null.cast(), value);
        }
        let are_null = |kind| node::connective(kind, operands.iter().map(|operand| is_null(*operand)));
        let not = |condition: *mut Node| pg_sys::make_notclause(condition.cast()).cast();
        choice(are_null(BoolExprType::OR_EXPR), not(are_null(BoolExprType::AND_EXPR)), not(found))
    }
}

/// Puts the operand of a simple `CASE` into each of its conditions.
unsafe fn make_searched(case: *mut pg_sys::CaseExpr) {
    // SAFETY: the node is a copy that the mutator has made, and its list has `CaseWhen` nodes.
    unsafe {
        let operand = std::mem::replace(&mut (*case).arg, null_mut());
        for when in node::members::<pg_sys::CaseWhen>((*case).args) {
            let mut unplaced = operand;
            (*when).expr = place_operand((*when).expr.cast(), (&raw mut unplaced).cast()).cast();
        }
    }
}

/// Replaces only the first placeholder. A later one belongs to another construct, such as the cast of an array.
#[pg_guard]
unsafe extern "C-unwind" fn place_operand(found: *mut Node, context: *mut c_void) -> *mut Node {
    let unplaced = context.cast::<*mut Node>();
    // SAFETY: the context points to the operand, or to null once that has been placed.
    unsafe {
        match node::cast::<pg_sys::CaseTestExpr, _>(found, Tag::T_CaseTestExpr) {
            _ if (*unplaced).is_null() => found,
            Some(_) => unplaced.replace(null_mut()),
            None => pg_sys::expression_tree_mutator_impl(found, Some(place_operand), context),
        }
    }
}

fn is_null(operand: *mut Node) -> *mut pg_sys::NullTest {
    // SAFETY: the struct is that of the tag. Its zeroes mean IS NULL, without a look inside a composite value.
    unsafe {
        let test = node::make::<pg_sys::NullTest>(Tag::T_NullTest);
        (*test).arg = operand.cast();
        test
    }
}

/// Builds `CASE WHEN condition THEN result ELSE otherwise END`.
unsafe fn choice(condition: *mut Node, result: *mut Node, otherwise: *mut Node) -> *mut Node {
    // SAFETY: each struct is that of its tag, and the arguments are expressions.
    unsafe {
        let (case, when) =
            (node::make::<pg_sys::CaseExpr>(Tag::T_CaseExpr), node::make::<pg_sys::CaseWhen>(Tag::T_CaseWhen));
        ((*when).expr, (*when).result) = (condition.cast(), result.cast());
        ((*case).casetype, (*case).casecollid) = (pg_sys::exprType(otherwise), pg_sys::exprCollation(otherwise));
        ((*case).args, (*case).defresult) = (node::list([when]), otherwise.cast());
        case.cast()
    }
}
