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
    let is_member = |extension| Some(extension) == catalog::extension_oid(c"coldfront");
    // A role that is named coldfront creates its tables in that schema by default.
    relation.to_u32() < pg_sys::FirstNormalObjectId
        || catalog::extension_of(pg_sys::RelationRelationId, relation).is_some_and(is_member)
}
