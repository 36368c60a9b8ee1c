//! Finds the delta of a foreign table.

use pgrx::pg_sys;

use crate::pg::catalog;

pub(super) const SCHEMA: &str = "coldfront_delta";

/// Returns the delta of a cold foreign table, or `None` if it has no real table.
pub fn of(foreign_table: pg_sys::Oid) -> Option<pg_sys::Oid> {
    let (_, name) = catalog::schema_and_name(foreign_table);
    match catalog::relation_oid(SCHEMA, &name) {
        0 => None,
        delta => Some(delta.into()),
    }
}
