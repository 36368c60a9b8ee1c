//! Binds a relation to its Iceberg table by the table's permanent UUID. The registry stores it, and the engine rejects
//! a different table of the same name, which a change of settings could otherwise expose.
//!
//! The UUID is recorded at the end of the first transaction that writes to the Iceberg table, usually the one that
//! creates it. Until then, a rollback to a savepoint could cause the table to be created again.

use std::ffi::CStr;

use coldfront_core::{ident::TableRef, sqlstate};
use pgrx::pg_sys;

use super::registry;
use crate::error::Error;
use crate::pg::{
    catalog, own_relations,
    row::{Found, Lookup},
};

/// Column of the registry with the reference of the Iceberg table.
const REFERENCE: i16 = 3;
const UUID: &CStr = c"table_uuid";

/// Returns the expected UUID of a table, or `None` if any is accepted.
pub fn uuid(table: &TableRef) -> Option<String> {
    entry(table).and_then(|entry| entry.value)
}

fn entry(table: &TableRef) -> Option<Found> {
    look_up(table, UUID, |lookup| lookup.newest())
}

/// Returns when a table was registered.
pub fn registered_at(table: &TableRef) -> Option<i64> {
    look_up(table, c"created_at", |lookup| lookup.find(None, |row| row.number(lookup.column))?)
}

/// Looks a table up in the registry. The registry is missing during CREATE EXTENSION, and has no UUIDs in older
/// versions.
fn look_up<T>(table: &TableRef, column: &CStr, read: impl FnOnce(&Lookup<'_>) -> Option<T>) -> Option<T> {
    let relation = registry::oid()?;
    let column = catalog::column_number(relation, column)?;
    let index = own_relations::oid("coldfront", "tiered_views_iceberg_table_key").into();
    read(&Lookup { relation, index, keys: &[(REFERENCE, &table.to_string())], column })
}

/// Whether the table is registered without a UUID.
pub fn is_missing(table: &TableRef) -> bool {
    entry(table).is_some_and(|entry| entry.value.is_none())
}

/// Describes a cold foreign table, and raises an error if a partial restore has left it without a registry entry.
/// Nothing then shows that the Iceberg table of its name is the right one, or that its undrained rows are here.
pub fn registered_table(relation: pg_sys::Oid) -> catalog::ColdTable {
    let cold = catalog::cold_table(relation);
    let has_uuids = || registry::oid().is_some_and(|registry| catalog::column_number(registry, UUID).is_some());
    if entry(&cold.table).is_none() && has_uuids() && catalog::is_cold_schema(relation) {
        Error::refused(
            sqlstate::NOT_IN_PREREQUISITE_STATE,
            format!("coldfront: cannot use {}, because it was restored without its registry entry", cold.relation),
            "Restore a dump of the whole database with its data, or add --extension=coldfront to a partial dump.",
        )
        .raise();
    }
    cold
}
