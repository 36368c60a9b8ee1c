//! Computes how many rows each tier must return for the LIMIT and OFFSET of a query.

use pgrx::pg_sys;

use crate::pg::{
    node,
    tree::{Kind, Tree},
};

/// Whether a query has a LIMIT that [`rows_needed`] can repeat in a subquery.
pub fn has_plain_limit(query: Tree<pg_sys::Query>) -> bool {
    query.limit_option() == pg_sys::LimitOption::LIMIT_OPTION_COUNT
        && query.limit_count().is_some_and(is_plain_value)
        && query.limit_offset().is_none_or(is_plain_value)
}

/// Whether an expression is a non-null constant or an external parameter, possibly with a widening cast.
fn is_plain_value(expression: Tree) -> bool {
    match expression.folded(None).kind() {
        Kind::FuncExpr(cast) => {
            matches!(cast.funcid().to_u32(), pg_sys::F_INT8_INT2 | pg_sys::F_INT8_INT4)
                && is_plain_value(cast.args().at(0))
        }
        Kind::Const(constant) => !constant.constisnull(),
        Kind::Param(param) => param.paramkind() == pg_sys::ParamKind::PARAM_EXTERN,
        _ => false,
    }
}

/// Builds `least(count, most - greatest(offset, 0)) + offset`, which adds LIMIT and OFFSET without overflow.
/// [`has_plain_limit`] must hold for the query.
pub fn rows_needed<'a>(query: Tree<'a, pg_sys::Query>) -> Tree<'a> {
    let (build, count) = (query.builder(), query.limit_count().expect("the query has a LIMIT").copy());
    let Some(offset) = query.limit_offset() else { return count };
    let either = |op, operands: [Tree<'a>; 2]| pg_sys::MinMaxExpr {
        minmaxtype: pg_sys::INT8OID,
        op,
        args: build.list(operands).as_ptr(),
        location: -1,
        ..Default::default()
    };
    // SAFETY: all operands and results are of type bigint, as the parser makes LIMIT and OFFSET.
    unsafe {
        let skipped = build.make(either(pg_sys::MinMaxOp::IS_GREATEST, [offset.copy(), Tree::new(node::bigint(0))]));
        let most = build.call(pg_sys::F_INT8MI, pg_sys::INT8OID, &[Tree::new(node::bigint(i64::MAX)), skipped.node()]);
        let returned = build.make(either(pg_sys::MinMaxOp::IS_LEAST, [count, most]));
        build.call(pg_sys::F_INT8PL, pg_sys::INT8OID, &[returned.node(), offset.copy()])
    }
}
