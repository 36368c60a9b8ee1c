//! Looks up and calls cast functions.

use pgrx::pg_sys::{self, Datum};

/// Returns the function that casts one type to another, or `None` if there is no cast or it needs no function.
pub fn function(from: pg_sys::Oid, to: pg_sys::Oid) -> Option<pg_sys::Oid> {
    let mut function = pg_sys::InvalidOid;
    // SAFETY: the lookup runs inside a transaction, and the output pointer refers to a local variable.
    let path = unsafe {
        let explicit = pg_sys::CoercionContext::COERCION_EXPLICIT;
        pg_sys::find_coercion_pathway(to, from, explicit, &raw mut function)
    };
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
