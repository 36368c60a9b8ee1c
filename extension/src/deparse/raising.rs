//! Decides whether a shippable expression can raise an error in PostgreSQL. One that cannot may be evaluated for rows
//! that the query would have skipped.

use pgrx::pg_sys::{self};

use super::{constants::Known, function_table::Entries, operators};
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
        let raises = match found.kind() {
            Kind::FuncExpr(call) => Entries::of_function(call.funcid()).may_raise(call.args()),
            Kind::OpExpr(call) | Kind::DistinctExpr(call) | Kind::NullIfExpr(call) => operator_raises(call),
            Kind::CoerceViaIO(cast) => {
                Entries::of_cast(cast.arg().type_oid(), cast.resulttype()).may_raise(List::EMPTY)
            }
            other => matches!(other, Kind::SubLink(_) | Kind::CoerceToDomain(_) | Kind::ArrayCoerceExpr(_)),
        };
        if raises { Step::Found } else { Step::Into }
    })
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
