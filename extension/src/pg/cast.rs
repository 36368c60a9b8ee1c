//! Casts by the functions that the catalogue names for them.

use pgrx::pg_sys::{self, Datum};

/// The function that casts one type to another; None where there is none, or none is needed.
pub fn function(from: pg_sys::Oid, to: pg_sys::Oid) -> Option<pg_sys::Oid> {
    let mut function = pg_sys::InvalidOid;
    // SAFETY: syscache look-ups with a valid out-pointer.
    let path = unsafe {
        let explicit = pg_sys::CoercionContext::COERCION_EXPLICIT;
        pg_sys::find_coercion_pathway(to, from, explicit, &raw mut function)
    };
    (path == pg_sys::CoercionPathType::COERCION_PATH_FUNC && function != pg_sys::InvalidOid).then_some(function)
}

/// Calls such a function for a value without a type modifier.
///
/// # Safety
/// `datum` is a valid value of the type that `function` casts.
pub unsafe fn call(function: pg_sys::Oid, datum: Datum) -> Datum {
    // SAFETY: functions of casts take the value, a modifier and whether the cast is explicit, or fewer of these.
    unsafe { pg_sys::OidFunctionCall3Coll(function, pg_sys::InvalidOid, datum, Datum::from(-1_i32), Datum::from(true)) }
}
