//! Recognizes the tables that hold the extension's own state, and the publications through which a mesh shares some of them.
//!
//! Only system catalogs are read, so these functions also work under the historic snapshot of logical decoding.

use pgrx::pg_sys;

use crate::pg::catalog;

/// A peer subscribes to these, in this order.
pub const MESH_PUBLICATIONS: [&str; 2] = ["coldfront_claims", "coldfront_news"];

/// Whether a table has no rows of a user. Base tables and cold partitions do have them.
pub fn is_own(table: pg_sys::Oid) -> bool {
    match catalog::schema_and_name(table).0.as_str() {
        "coldfront_archive" | "coldfront_cold" | "coldfront_delta" => true,
        // By default, a role that is named coldfront creates its tables in that schema.
        // SAFETY: the lookups run inside a transaction, and accept any OID.
        "coldfront" | "coldfront_catalog" => unsafe {
            let extension = pg_sys::getExtensionOfObject(pg_sys::RelationRelationId, table);
            extension != pg_sys::InvalidOid && extension == pg_sys::get_extension_oid(c"coldfront".as_ptr(), true)
        },
        _ => false,
    }
}
