//! Which Iceberg table a relation has, by the uuid that Iceberg gives a table for life: `coldfront.tiered_views` remembers it,
//! and the engine refuses another table of the same name, which other settings may lead to.
//!
//! It is learnt at the end of the first transaction that writes to the table in the lake, mostly the one that makes it: until
//! then a savepoint may be rolled back to, and the table be made again.

use std::ffi::CStr;

use coldfront_core::{ident::TableRef, sqlstate};
use pgrx::{Spi, spi};

use crate::{
    ddl::registry,
    error::{Error, Result},
    pg::{
        catalog, privilege,
        row::{Found, Lookup},
        xact,
    },
    session,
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

/// Before a commit: remembers the tables that the transaction has written to, where none is known yet.
pub fn learn() -> Result<()> {
    let written: Vec<TableRef> = session::with(|s| s.txn.dirty.iter().map(|dirty| dirty.table.clone()).collect());
    for table in written {
        if entry(&table).is_some_and(|entry| entry.value.is_none()) {
            xact::with_snapshot(|| remember(&table))?;
        }
    }
    Ok(())
}

/// Asks the engine, in the transaction that writes.
fn remember(table: &TableRef) -> Result<()> {
    let changed: spi::Result<()> = privilege::as_bootstrap_superuser(|| {
        Spi::connect_mut(|client| {
            client.update(include_str!("../sql/query/bind_table.sql"), None, &[table.to_string().into()]).map(drop)
        })
    });
    let unchanged = |error| format!("coldfront: the registry of cold tables could not be changed: {error}");
    changed.map_err(|error| Error::value(sqlstate::INTERNAL, unchanged(error)))
}
