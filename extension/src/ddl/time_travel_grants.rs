//! Lets DROP OWNED take back a role's grants of time travel, as it does its other privileges.

use pgrx::{
    pg_guard,
    pg_sys::{self},
};

use super::call::call;
use crate::pg::{catalog, node, xact};

/// # Safety
/// The statement is a valid node, and has succeeded.
#[pg_guard]
pub unsafe extern "C-unwind" fn after(statement: *mut pg_sys::Node) {
    // SAFETY: the cast follows a check of the tag, and the statement has a list of existing roles.
    let roles: Vec<_> = unsafe {
        let Some(drop) = node::cast::<pg_sys::DropOwnedStmt>(statement) else { return };
        let roles = node::members::<pg_sys::RoleSpec>((*drop).roles).into_iter();
        roles.map(|role| pg_sys::get_rolespec_oid(role, false)).collect()
    };
    let grants = catalog::relation_oid("coldfront", "time_travel_grant");
    if grants != 0 {
        let query =
            "DELETE FROM coldfront.time_travel_grant WHERE grantee::pg_catalog.oid OPERATOR(pg_catalog.=) ANY ($2)";
        xact::with_snapshot(|| call::<()>(grants.into(), query, &[roles.into()]));
    }
}
