//! Examines and builds the operands of conditions.

use std::ptr::null_mut;

use pgrx::{
    IntoDatum,
    pg_sys::{self, Node, Oid},
};

use crate::{
    convert::engine_value::is_type,
    pg::{
        io,
        node::{self, Step},
    },
};

/// A value from another plan node would make the query run again whenever it changes.
pub unsafe fn depends_on_plan(clause: *mut Node) -> bool {
    // SAFETY: the clause is valid, and the cast follows a check of the tag.
    unsafe {
        pg_sys::contain_subplans(clause)
            || node::walk(clause, &mut |found, _| match node::cast::<pg_sys::Param>(found) {
                Some(parameter) if (*parameter).paramkind != pg_sys::ParamKind::PARAM_EXTERN => Step::Found,
                _ => Step::Into,
            })
    }
}

pub unsafe fn cast(value: *mut Node, target: Oid) -> *mut Node {
    let (context, form) = (pg_sys::CoercionContext::COERCION_EXPLICIT, pg_sys::CoercionForm::COERCE_EXPLICIT_CAST);
    // SAFETY: `value` is a valid expression, and the callers ask only for casts that exist.
    unsafe { pg_sys::coerce_to_target_type(null_mut(), value, pg_sys::exprType(value), target, -1, context, form, -1) }
}

/// Returns the type that clients see in place of `duckdb.row`, `duckdb.value` or an array of them.
pub fn jsonb_type(ty: Oid) -> Option<Oid> {
    match ty {
        _ if ty.to_u32() < pg_sys::FirstNormalObjectId => None,
        _ if is_type(ty) => Some(pg_sys::JSONBOID),
        // SAFETY: the lookup accepts any OID.
        _ => is_type(unsafe { pg_sys::get_element_type(ty) }).then_some(pg_sys::JSONBARRAYOID),
    }
}

pub fn text(value: &str) -> *mut Node {
    let (datum, collation) = (value.into_datum().expect("a string is not NULL"), pg_sys::DEFAULT_COLLATION_OID);
    // SAFETY: the datum is a text value in the planner's memory context.
    unsafe { pg_sys::makeConst(pg_sys::TEXTOID, -1, collation, -1, datum, false, false).cast() }
}

pub unsafe fn constant_text(found: *mut Node) -> Option<String> {
    // SAFETY: the cast follows a check of the tag, and the constant is read as its own type.
    unsafe {
        let constant = &*node::cast::<pg_sys::Const>(found)?;
        (constant.consttype == pg_sys::TEXTOID && !constant.constisnull)
            .then(|| io::with_text(constant.constvalue, str::to_owned))
    }
}
