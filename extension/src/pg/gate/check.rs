//! Enforces that privileged code plans no query that should have gone through the gate. It fails closed in all builds.

use pgrx::{
    PgSqlErrorCode, ereport, pg_guard,
    pg_sys::{self, Oid},
};

use crate::pg::{
    catalog, process, switch,
    tree::{Tree, Walk},
};

/// Raises an error if privileged code is about to plan a query on anything but the system catalogs and the extension's own
/// tables and views.
#[pg_guard]
pub extern "C-unwind" fn before_planning(statement: Tree<pg_sys::Query>) {
    // An update to an older release runs the scripts of that release.
    if process::is_creating_extension() || !switch::is_privileged() {
        return;
    }
    statement.for_each_query(|query| {
        if let Some(relation) = query.rtable().iter().map(|entry| entry.relid()).find(|relation| !is_trusted(*relation))
        {
            ereport!(
                ERROR,
                PgSqlErrorCode::ERRCODE_INSUFFICIENT_PRIVILEGE,
                format!("coldfront: privileged code must not query {}", catalog::qualified_name(relation)),
                "Run ALTER EXTENSION coldfront UPDATE if an update is pending. Otherwise, report this as a bug."
            );
        }
    });
}

fn is_trusted(relation: Oid) -> bool {
    // PostgreSQL carries out the action of a user's foreign key to the registry as the owner of the user's table.
    // SAFETY: the function only reads process-local state.
    let is_key_action =
        || unsafe { pg_sys::InNoForceRLSOperation() } && catalog::owner(relation) == switch::current_user();
    // A role that is named coldfront creates its tables in that schema by default.
    relation.to_u32() < pg_sys::FirstNormalObjectId
        || catalog::is_extension_member(pg_sys::RelationRelationId, relation)
        || is_key_action()
}
