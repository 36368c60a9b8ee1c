//! Looks up and calls cast functions.

use pgrx::pg_sys::{self, CoercionContext::COERCION_EXPLICIT, Datum};

use super::{
    catalog, functions, node,
    tree::{Tree, Walk},
    user_code,
};

/// Returns the type and the modifier that a text names, or raises an error.
pub fn parse_type(text: &str) -> (pg_sys::Oid, i32) {
    let (mut ty, mut typmod) = (pg_sys::InvalidOid, -1);
    // SAFETY: the text is a C string, and the output pointers refer to local variables.
    unsafe { pg_sys::parseTypeString(node::c_string(text), &raw mut ty, &raw mut typmod, std::ptr::null_mut()) };
    (ty, typmod)
}

/// Whether `CAST` accepts the two types.
pub fn exists(from: pg_sys::Oid, to: pg_sys::Oid) -> bool {
    // SAFETY: each pointer refers to one OID.
    unsafe { pg_sys::can_coerce_type(1, &raw const from, &raw const to, COERCION_EXPLICIT) }
}

/// Returns the expression that casts a value. The cast must [exist](exists).
///
/// The error is a function of the cast that is a role's code. The owner of a type can define its casts at any time, and they would run
/// as the owner of another role's table.
pub fn explicit(value: Tree<'_>, (to, typmod): (pg_sys::Oid, i32)) -> Result<Tree<'_>, pg_sys::Oid> {
    let (from, form, parser) = (value.type_oid(), pg_sys::CoercionForm::COERCE_EXPLICIT_CAST, std::ptr::null_mut());
    // SAFETY: a cast without unknown literals needs no parser state.
    let cast = unsafe {
        Tree::optional(pg_sys::coerce_to_target_type(
            parser,
            value.as_ptr(),
            from,
            to,
            typmod,
            COERCION_EXPLICIT,
            form,
            -1,
        ))
    }
    .expect("the cast exists");
    for function in cast.own_nodes::<pg_sys::FuncExpr>().into_iter().map(|call| call.funcid()) {
        let language = functions::owner_and_language(function).1.to_u32();
        if !catalog::is_built_in(function) && !user_code::COMPILED.contains(&language) {
            return Err(function);
        }
    }
    Ok(cast)
}

/// Returns the function that casts one type to another, or `None` if there is no cast or it needs no function.
pub fn function(from: pg_sys::Oid, to: pg_sys::Oid) -> Option<pg_sys::Oid> {
    let mut function = pg_sys::InvalidOid;
    // SAFETY: the lookup runs inside a transaction, and the output pointer refers to a local variable.
    let path = unsafe { pg_sys::find_coercion_pathway(to, from, COERCION_EXPLICIT, &raw mut function) };
    (path == pg_sys::CoercionPathType::COERCION_PATH_FUNC && function != pg_sys::InvalidOid).then_some(function)
}

/// Calls a cast function without a type modifier.
///
/// # Safety
/// `datum` is a valid value of the type that `function` casts.
pub unsafe fn call(function: pg_sys::Oid, datum: Datum) -> Datum {
    // SAFETY: a cast function takes at most three arguments: the value, the type modifier and the explicit flag.
    unsafe { pg_sys::OidFunctionCall3Coll(function, pg_sys::InvalidOid, datum, Datum::from(-1_i32), Datum::from(true)) }
}
