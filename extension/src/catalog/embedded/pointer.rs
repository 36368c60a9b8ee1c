//! Reads `coldfront_catalog.iceberg_tables`, which says where each table's metadata is, in the state of a snapshot.

use coldfront_core::{
    ident::{CATALOG_ALIAS, TableRef},
    sqlstate,
};
use pgrx::pg_sys;

use crate::{
    error::{Error, Result},
    pg::{
        catalog,
        row::{Found, Lookup},
    },
};

/// The column that is read; those before it make up the key.
const LOCATION: i16 = 4;

/// The metadata file of a table as committed now.
pub fn newest(table: &TableRef) -> Result<Option<String>> {
    look_up(table, |lookup| lookup.newest())
}

/// The metadata file of a table as the running statement sees it.
pub fn seen(table: &TableRef) -> Result<Option<String>> {
    // SAFETY: an active snapshot stays while it is used.
    unsafe {
        match pg_sys::ActiveSnapshotSet() {
            true => read(table, pg_sys::GetActiveSnapshot()),
            false => newest(table),
        }
    }
}

/// The metadata file of a table in the state of a snapshot; None if there is no such table.
///
/// # Safety
/// `snapshot` is a valid snapshot that stays registered or active.
pub unsafe fn read(table: &TableRef, snapshot: pg_sys::Snapshot) -> Result<Option<String>> {
    // SAFETY: the caller's promise.
    look_up(table, |lookup| unsafe { lookup.seen_by(snapshot) })
}

fn look_up(table: &TableRef, read: impl FnOnce(&Lookup<'_>) -> Option<Found>) -> Result<Option<String>> {
    let lookup = Lookup {
        relation: relation("iceberg_tables")?,
        index: relation("iceberg_tables_pkey")?,
        keys: &[(1, CATALOG_ALIAS), (2, &table.namespace), (3, &table.name)],
        column: LOCATION,
    };
    Ok(read(&lookup).and_then(|found| found.value))
}

fn relation(name: &str) -> Result<pg_sys::Oid> {
    match catalog::relation_oid("coldfront_catalog", name) {
        0 => Err(Error::refused(
            sqlstate::UNDEFINED_OBJECT,
            format!("coldfront: the embedded catalog is missing: there is no coldfront_catalog.{name}"),
            "Bring the extension up to date with ALTER EXTENSION coldfront UPDATE.",
        )),
        oid => Ok(pg_sys::Oid::from(oid)),
    }
}
