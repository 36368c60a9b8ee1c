//! Computes how many rows each tier must return for the LIMIT and OFFSET of a query.

use pgrx::pg_sys;

use crate::pg::node;

/// Whether a query has a LIMIT that [`rows_needed`] can repeat in a subquery.
///
/// # Safety
/// `query` is a valid query tree.
pub unsafe fn has_plain_limit(query: *mut pg_sys::Query) -> bool {
    // SAFETY: both expressions are null or valid.
    unsafe {
        !(*query).limitCount.is_null()
            && (*query).limitOption == pg_sys::LimitOption::LIMIT_OPTION_COUNT
            && is_plain_value((*query).limitCount)
            && is_plain_value((*query).limitOffset)
    }
}

/// Whether an expression is absent, a non-null constant or an external parameter, possibly with a widening cast.
unsafe fn is_plain_value(expression: *mut pg_sys::Node) -> bool {
    // SAFETY: the tree is valid. Each cast follows a check of the node tag.
    unsafe {
        let expression = pg_sys::eval_const_expressions(std::ptr::null_mut(), node::copy(expression));
        if let Some(cast) = node::cast::<pg_sys::FuncExpr>(expression) {
            let arguments = node::members::<pg_sys::Node>((*cast).args);
            let widens = matches!((*cast).funcid.to_u32(), pg_sys::F_INT8_INT2 | pg_sys::F_INT8_INT4);
            return widens && is_plain_value(arguments[0]);
        }
        if let Some(constant) = node::cast::<pg_sys::Const>(expression) {
            return !(*constant).constisnull;
        }
        expression.is_null()
            || node::cast::<pg_sys::Param>(expression)
                .is_some_and(|param| (*param).paramkind == pg_sys::ParamKind::PARAM_EXTERN)
    }
}

/// Builds `least(count, most - greatest(offset, 0)) + offset`, which adds LIMIT and OFFSET without overflow.
///
/// # Safety
/// [`has_plain_limit`] holds for `query`.
pub unsafe fn rows_needed(query: *mut pg_sys::Query) -> *mut pg_sys::Node {
    // SAFETY: both are of type bigint, as the parser makes them.
    unsafe {
        let (count, offset) = ((*query).limitCount, (*query).limitOffset);
        if offset.is_null() {
            return node::copy(count);
        }
        let skipped = either(pg_sys::MinMaxOp::IS_GREATEST, node::copy(offset), node::bigint(0));
        let most = bigint_call(pg_sys::F_INT8MI, node::bigint(i64::MAX), skipped);
        bigint_call(pg_sys::F_INT8PL, either(pg_sys::MinMaxOp::IS_LEAST, node::copy(count), most), node::copy(offset))
    }
}

unsafe fn either(
    which: pg_sys::MinMaxOp::Type,
    left: *mut pg_sys::Node,
    right: *mut pg_sys::Node,
) -> *mut pg_sys::Node {
    // SAFETY: the node is newly allocated, and both operands have type bigint.
    unsafe {
        let out = node::make::<pg_sys::MinMaxExpr>();
        (*out).minmaxtype = pg_sys::INT8OID;
        (*out).op = which;
        (*out).args = node::list([left, right]);
        (*out).location = -1;
        out.cast()
    }
}

unsafe fn bigint_call(function: u32, left: *mut pg_sys::Node, right: *mut pg_sys::Node) -> *mut pg_sys::Node {
    // SAFETY: `function` is a built-in function that takes two bigints and returns one.
    unsafe { node::call(function, pg_sys::INT8OID, &[left, right]) }
}
