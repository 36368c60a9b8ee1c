//! Lets DROP OWNED take back a role's grants of time travel, as it does its other privileges.

use pgrx::{
    pg_guard,
    pg_sys::{self},
};

use crate::{
    ddl::call::call,
    pg::{catalog, tree::Tree, xact},
};

/// Runs after a statement has succeeded.
#[pg_guard]
pub extern "C-unwind" fn after(statement: Tree) {
    let Some(drop) = statement.downcast::<pg_sys::DropOwnedStmt>() else { return };
    let roles: Vec<_> = drop.roles().iter().map(|role| role.oid()).collect();
    let grants = catalog::relation_oid("coldfront", "time_travel_grant");
    if grants != 0 {
        let query =
            "DELETE FROM coldfront.time_travel_grant WHERE grantee::pg_catalog.oid OPERATOR(pg_catalog.=) ANY ($2)";
        xact::with_snapshot(|| call::<()>(grants.into(), query, &[roles.into()]));
    }
}
