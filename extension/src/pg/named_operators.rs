//! Rewrites an expression so that its text means the same under any `search_path`.
//!
//! `IS DISTINCT FROM`, `NULLIF` and `CASE x WHEN` use an equality operator that their syntax cannot qualify. Our functions
//! run with only `pg_catalog` in the path, so the printed form of `state IS DISTINCT FROM 'open'` on a `citext` column would
//! be parsed with the operator of `text`, and be sensitive to case. A comparison of rows names only
//! its first operator. With an operator that is not built in, each of those constructs therefore becomes a searched `CASE`,
//! in which every operator is printed with its schema.

use std::{ffi::c_void, ptr::null_mut};

use pgrx::{
    pg_guard,
    pg_sys::{self, BoolExprType, Node, NodeTag as Tag},
};

use super::node;

/// Returns an equivalent of an expression or a query, which may evaluate an operand more than once.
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
        if let Some(query) = node::cast::<pg_sys::Query>(found) {
            return pg_sys::query_tree_mutator_impl(query, Some(rewrite), context, 0).cast();
        }
        let found = pg_sys::expression_tree_mutator_impl(found, Some(rewrite), context);
        if let Some(case) = node::cast::<pg_sys::CaseExpr>(found) {
            make_searched(case);
        }
        if let Some(rows) = node::cast::<pg_sys::RowCompareExpr>(found)
            && !node::oids((*rows).opnos).into_iter().all(is_built_in)
        {
            return by_columns(&*rows, 0);
        }
        // Both kinds of node use the struct of an operator.
        let is_comparison = !found.is_null() && matches!((*found).type_, Tag::T_DistinctExpr | Tag::T_NullIfExpr);
        let comparison = is_comparison.then_some(found.cast::<pg_sys::OpExpr>());
        let Some(equal) = comparison.filter(|it| !is_built_in((**it).opno)) else { return found };
        let (tag, operands) = ((*found).type_, node::members::<Node>((*equal).args));
        ((*found).type_, (*equal).opresulttype) = (Tag::T_OpExpr, pg_sys::BOOLOID);
        if tag == Tag::T_NullIfExpr {
            // Another collation than that of the type would be printed as an explicit one.
            let (value, ty) = (operands[0], pg_sys::exprType(operands[0]));
            let null = pg_sys::makeNullConst(ty, pg_sys::exprTypmod(value), pg_sys::get_typcollation(ty));
            return choice(found, null.cast(), value);
        }
        let are_null = |kind| node::connective(kind, operands.iter().map(|operand| is_null(*operand)));
        let not = |condition: *mut Node| pg_sys::make_notclause(condition.cast()).cast();
        choice(are_null(BoolExprType::OR_EXPR), not(are_null(BoolExprType::AND_EXPR)), not(found))
    }
}

fn is_built_in(operator: pg_sys::Oid) -> bool {
    operator.to_u32() < pg_sys::FirstNormalObjectId
}

/// Compares two rows from a column on. The first pair of values that are not equal decides.
unsafe fn by_columns(rows: &pg_sys::RowCompareExpr, at: usize) -> *mut Node {
    // SAFETY: all lists of the node have one entry for each column, and each operator belongs to its B-tree family.
    unsafe {
        let (operators, collation) = (node::oids(rows.opnos), node::oids(rows.inputcollids)[at]);
        let [left, right] = [rows.largs, rows.rargs].map(|values| node::members::<pg_sys::Expr>(values)[at]);
        let none = pg_sys::InvalidOid;
        let apply =
            |operator| pg_sys::make_opclause(operator, pg_sys::BOOLOID, false, left, right, none, collation).cast();
        if at + 1 == operators.len() {
            return apply(operators[at]);
        }
        let (family, mut left_type, mut right_type) = (node::oids(rows.opfamilies)[at], none, none);
        pg_sys::op_input_types(operators[at], &raw mut left_type, &raw mut right_type);
        let equality = pg_sys::get_opfamily_member(family, left_type, right_type, pg_sys::BTEqualStrategyNumber as i16);
        choice(apply(equality), by_columns(rows, at + 1), apply(operators[at]))
    }
}

/// Puts the operand of a simple `CASE` into each of its conditions, unless their operators are built in.
unsafe fn make_searched(case: *mut pg_sys::CaseExpr) {
    // SAFETY: the node is a copy that the mutator has made, and its list has `CaseWhen` nodes.
    unsafe {
        let branches = node::members::<pg_sys::CaseWhen>((*case).args);
        let is_plain = |when: &*mut pg_sys::CaseWhen| {
            node::cast::<pg_sys::OpExpr>((**when).expr).is_some_and(|it| is_built_in((*it).opno))
        };
        if branches.iter().all(is_plain) {
            return;
        }
        let operand = std::mem::replace(&mut (*case).arg, null_mut());
        for when in branches {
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
        match node::cast::<pg_sys::CaseTestExpr>(found) {
            _ if (*unplaced).is_null() => found,
            Some(_) => unplaced.replace(null_mut()),
            None => pg_sys::expression_tree_mutator_impl(found, Some(place_operand), context),
        }
    }
}

fn is_null(operand: *mut Node) -> *mut pg_sys::NullTest {
    // SAFETY: the struct is that of the tag. Its zeroes mean IS NULL, without a look inside a composite value.
    unsafe {
        let test = node::make::<pg_sys::NullTest>();
        (*test).arg = operand.cast();
        test
    }
}

/// Builds `CASE WHEN condition THEN result ELSE otherwise END`.
unsafe fn choice(condition: *mut Node, result: *mut Node, otherwise: *mut Node) -> *mut Node {
    // SAFETY: each struct is that of its tag, and the arguments are expressions.
    unsafe {
        let (case, when) = (node::make::<pg_sys::CaseExpr>(), node::make::<pg_sys::CaseWhen>());
        ((*when).expr, (*when).result) = (condition.cast(), result.cast());
        ((*case).casetype, (*case).casecollid) = (pg_sys::exprType(otherwise), pg_sys::exprCollation(otherwise));
        ((*case).args, (*case).defresult) = (node::list([when]), otherwise.cast());
        case.cast()
    }
}
