//! Which Iceberg table a relation has, by the uuid that Iceberg gives a table for life: `coldfront.tiered_views` remembers it,
//! and the engine refuses another table of the same name, which other settings may lead to.
//!
//! It is learnt at the end of the first transaction that writes to the table in the lake, mostly the one that makes it: until
//! then a savepoint may be rolled back to, and the table be made again.

use std::ffi::CStr;

use coldfront_core::ident::TableRef;

use super::registry;
use crate::pg::{
    catalog,
    row::{Found, Lookup},
};

/// Column of the registry with the reference of the Iceberg table.
const REFERENCE: i16 = 3;
const UUID: &CStr = c"table_uuid";

/// The uuid that a relation's table has; None where any table will do.
pub fn uuid(table: &TableRef) -> Option<String> {
    entry(table).and_then(|entry| entry.value)
}

/// What the registry has of a table. There is no registry while the extension is made, and one of older objects has no uuids.
fn entry(table: &TableRef) -> Option<Found> {
    let relation = registry::oid()?;
    let column = catalog::column_number(relation, UUID)?;
    let index = catalog::relation_oid("coldfront", "tiered_views_iceberg_table_key").into();
    Lookup { relation, index, keys: &[(REFERENCE, &table.to_string())], column }.newest()
}

/// Whether the table is registered without a UUID.
pub fn is_missing(table: &TableRef) -> bool {
    entry(table).is_some_and(|entry| entry.value.is_none())
}
