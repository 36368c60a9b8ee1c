//! Decides whether a shippable expression can raise an error in PostgreSQL. One that cannot may be evaluated for rows
//! that the query would have skipped. Also decides whether the engine may raise an error that PostgreSQL does not.

use coldfront_core::types::ColumnType;
use pgrx::pg_sys::{self};

use super::{
    aggregate::{self, Shape},
    constants::Known,
    datetime,
    expression::{Decimals, Expr},
    function_table::Entries,
    functions, operators, time_bounds,
};
use crate::pg::{
    expressions,
    tree::{Kind, List, Step, Tree, Walk},
};

/// How the parts of an expression that depend on no row are judged.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Values {
    /// The caller deals with their errors.
    Trusted,
    Examined,
}

pub fn may_raise(expression: Tree, values: Values) -> bool {
    expression.walk(|found, _| {
        let is_call = matches!(
            found.kind(),
            Kind::FuncExpr(_) | Kind::OpExpr(_) | Kind::CoerceViaIO(_) | Kind::ArrayCoerceExpr(_)
        );
        if is_call
            && Known::check_in_plan(found).is_some()
            && (values == Values::Trusted || !expressions::may_raise(found))
        {
            return Step::Past;
        }
        if node_raises(found) { Step::Found } else { Step::Into }
    })
}

fn node_raises(node: Tree) -> bool {
    match node.kind() {
        Kind::FuncExpr(call) => Entries::of_function(call.funcid()).may_raise(call.args()),
        Kind::OpExpr(call) if time_bounds::parts(call).is_some() => false,
        Kind::OpExpr(call) | Kind::DistinctExpr(call) | Kind::NullIfExpr(call) => operator_raises(call),
        Kind::CoerceViaIO(cast) => Entries::of_cast(cast.arg().type_oid(), cast.resulttype()).may_raise(List::EMPTY),
        other => matches!(other, Kind::SubLink(_) | Kind::CoerceToDomain(_) | Kind::ArrayCoerceExpr(_)),
    }
}

/// Whether the engine may fail on a node that was deparsed to `value`, apart from the operands of that node. Whatever can
/// raise an error in PostgreSQL counts, because the engine may evaluate it for other rows.
pub fn may_fail_in_engine(node: Tree, value: &Expr) -> bool {
    // The precision of a result is capped at that of the engine's decimals.
    let may_overflow = matches!(value.ty, ColumnType::Numeric { precision: 38, .. })
        || matches!(value.decimals, Decimals::Packed { .. });
    // A sum is judged by its argument.
    let is_sum = |function: pg_sys::Oid| matches!(aggregate::shape(function.to_u32()), Some(Shape::SumToNumeric));
    match node.kind() {
        Kind::OpExpr(call) if functions::fails_only_by_precision(call.function()) => may_overflow,
        // The cast of an operand and the body of an inlined function are deparsed as nodes of their own.
        Kind::OpExpr(call) if datetime::mixed_comparison(call.function(), &call.args().to_vec()).is_some() => false,
        Kind::FuncExpr(call) if call.funcid().to_u32() >= pg_sys::FirstNormalObjectId => false,
        Kind::Aggref(call) => may_overflow && !is_sum(call.aggfnoid()),
        Kind::WindowFunc(call) => may_overflow && !is_sum(call.winfnoid()),
        Kind::SubLink(link) => {
            let has_one_row = |query: Tree<pg_sys::Query>| {
                query.has_aggs() && query.group_clause().is_empty() && query.grouping_sets().is_empty()
            };
            link.sub_link_type() == pg_sys::SubLinkType::EXPR_SUBLINK
                && !link.subselect().downcast::<pg_sys::Query>().is_some_and(has_one_row)
        }
        Kind::Var(_) | Kind::RelabelType(_) | Kind::CaseTestExpr(_) => false,
        _ => may_overflow || node_raises(node),
    }
}

fn operator_raises(operator: Tree<pg_sys::OpExpr>) -> bool {
    use pg_sys::*;
    let function = operator.function();
    let last = operator.args().last();
    let constant = last.and_then(|last| last.downcast::<Const>());
    match function.to_u32() {
        F_INT2MOD | F_INT4MOD | F_INT8MOD | F_INT4DIV | F_INT24DIV | F_INT42DIV | F_INT8DIV | F_INT84DIV
        | F_INT82DIV => constant.is_none_or(|divisor| matches!(divisor.constvalue().value() as i16, 0 | -1)),
        // Only a pattern that ends with a backslash raises an error.
        F_TEXTLIKE | F_TEXTNLIKE | F_TEXTICLIKE | F_TEXTICNLIKE => {
            constant.is_none_or(|pattern| pattern.text().is_some_and(|text| text.ends_with('\\')))
        }
        F_ENUM_EQ | F_ENUM_NE => false,
        _ => operators::operator(function).is_none() && Entries::of_function(function).may_raise(operator.args()),
    }
}

/// Whether PostgreSQL may skip a part of an expression.
pub fn is_conditional(expression: Tree) -> bool {
    let is_guard = |found: Tree, _| match Known::check_in_plan(found) {
        Some(_) => Step::Past,
        None if expressions::skips_operands(found) => Step::Found,
        None => Step::Into,
    };
    expression.walk(is_guard) || expression.own_nodes::<pg_sys::Aggref>().iter().any(|call| call.aggfilter().is_some())
}
