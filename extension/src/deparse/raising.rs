//! Decides whether a shippable expression can raise an error in PostgreSQL. One that cannot may be evaluated for rows
//! that the query would have skipped.

use pgrx::pg_sys::{self, Node, NodeTag as Tag};

use super::{constants::Known, function_table::Entries, inspect::own_nodes, operators};
use crate::pg::{
    expressions,
    node::{self, Step},
};

/// How the parts of an expression that depend on no row are judged.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Values {
    /// The caller deals with their errors.
    Trusted,
    Examined,
}

/// # Safety
/// `expression` is a valid expression tree.
pub unsafe fn may_raise(expression: *mut Node, values: Values) -> bool {
    // SAFETY: each cast follows a check of the node's tag.
    unsafe {
        node::walk(expression, &mut |found, _| {
            let is_call =
                matches!((*found).type_, Tag::T_FuncExpr | Tag::T_OpExpr | Tag::T_CoerceViaIO | Tag::T_ArrayCoerceExpr);
            if is_call
                && Known::check_in_plan(found).is_some()
                && (values == Values::Trusted || !expressions::may_raise(found))
            {
                return Step::Past;
            }
            let raises = match (*found).type_ {
                Tag::T_FuncExpr => {
                    let call = found.cast::<pg_sys::FuncExpr>();
                    Entries::of_function((*call).funcid).may_raise((*call).args)
                }
                Tag::T_OpExpr | Tag::T_DistinctExpr | Tag::T_NullIfExpr => operator_raises(found.cast()),
                Tag::T_CoerceViaIO => {
                    let cast = found.cast::<pg_sys::CoerceViaIO>();
                    Entries::of_cast(pg_sys::exprType((*cast).arg.cast()), (*cast).resulttype)
                        .may_raise(std::ptr::null_mut())
                }
                tag => matches!(tag, Tag::T_SubLink | Tag::T_CoerceToDomain | Tag::T_ArrayCoerceExpr),
            };
            if raises { Step::Found } else { Step::Into }
        })
    }
}

unsafe fn operator_raises(operator: *mut pg_sys::OpExpr) -> bool {
    use pg_sys::*;
    // SAFETY: the arguments are expressions, and the cast follows a check of the tag.
    unsafe {
        let function = get_opcode((*operator).opno);
        let last = node::members::<Node>((*operator).args).pop();
        let constant = last.and_then(|last| node::cast::<Const>(last));
        match function.to_u32() {
            F_INT2MOD | F_INT4MOD | F_INT8MOD | F_INT4DIV | F_INT24DIV | F_INT42DIV | F_INT8DIV | F_INT84DIV
            | F_INT82DIV => constant.is_none_or(|divisor| matches!((*divisor).constvalue.value() as i16, 0 | -1)),
            // Only a pattern that ends with a backslash raises an error.
            F_TEXTLIKE | F_TEXTNLIKE | F_TEXTICLIKE | F_TEXTICNLIKE => constant.is_none_or(|pattern| {
                !(*pattern).constisnull && crate::pg::io::with_text((*pattern).constvalue, |text| text.ends_with('\\'))
            }),
            F_ENUM_EQ | F_ENUM_NE => false,
            _ => operators::operator(function).is_none() && Entries::of_function(function).may_raise((*operator).args),
        }
    }
}

/// Whether PostgreSQL may skip a part of an expression.
///
/// # Safety
/// `expression` is a valid expression tree.
pub unsafe fn is_conditional(expression: *mut Node) -> bool {
    // SAFETY: the tree is valid, and a node with that tag is an Aggref.
    unsafe {
        let is_guard = &mut |found: *mut Node, _| match Known::check_in_plan(found) {
            Some(_) => Step::Past,
            None if expressions::skips_operands(found) => Step::Found,
            None => Step::Into,
        };
        node::walk(expression, is_guard)
            || own_nodes::<pg_sys::Aggref>(expression, Tag::T_Aggref).iter().any(|call| !(**call).aggfilter.is_null())
    }
}
