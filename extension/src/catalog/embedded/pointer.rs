//! Reads the location of a table's metadata from `coldfront_catalog.iceberg_tables`, as of a snapshot.

use coldfront_core::{
    ident::{CATALOG_ALIAS, TableRef},
    sqlstate,
};
use pgrx::pg_sys;

use crate::{
    error::{Error, Result},
    pg::{handles::Snapshot, own_relations, row::Lookup},
};

/// Attribute number of the metadata location. The preceding columns form the key.
const LOCATION: i16 = 4;

/// Returns the latest committed metadata file of a table.
pub fn newest(table: &TableRef) -> Result<Option<String>> {
    look_up(table, |lookup| lookup.newest()?.value)
}

/// Returns the metadata file of a table as of a snapshot, or `None` if the table does not exist.
pub fn read(table: &TableRef, snapshot: Snapshot<'_>) -> Result<Option<String>> {
    look_up(table, |lookup| lookup.seen_by(snapshot)?.value)
}

/// Like [`read`], and also returns the latest metadata file if that is another one.
pub fn read_with_successor(table: &TableRef, snapshot: Snapshot<'_>) -> Result<Option<(String, Option<String>)>> {
    let found = look_up(table, |lookup| {
        lookup.find(Some(snapshot), |row| Some((row.get::<String>(LOCATION)?, row.is_latest())))?
    })?;
    let Some((seen, is_latest)) = found else { return Ok(None) };
    let successor = if is_latest { None } else { newest(table)?.filter(|newest| *newest != seen) };
    Ok(Some((seen, successor)))
}

/// Whether a table has another metadata file than a snapshot sees.
pub fn has_changed_since(table: &TableRef, snapshot: Snapshot<'_>) -> Result<bool> {
    let is_latest = look_up(table, |lookup| lookup.find(Some(snapshot), |row| row.is_latest()))? == Some(true);
    Ok(!is_latest && read(table, snapshot)? != newest(table)?)
}

fn look_up<T>(table: &TableRef, read: impl FnOnce(&Lookup<'_>) -> Option<T>) -> Result<Option<T>> {
    let lookup = Lookup {
        relation: relation("iceberg_tables")?,
        index: relation("iceberg_tables_pkey")?,
        keys: &[(1, CATALOG_ALIAS), (2, &table.namespace), (3, &table.name)],
        column: LOCATION,
    };
    Ok(read(&lookup))
}

fn relation(name: &'static str) -> Result<pg_sys::Oid> {
    match own_relations::oid("coldfront_catalog", name) {
        0 => Err(Error::refused(
            sqlstate::UNDEFINED_OBJECT,
            format!("coldfront: the embedded catalog is missing: coldfront_catalog.{name} does not exist"),
            "Bring the extension up to date with ALTER EXTENSION coldfront UPDATE.",
        )),
        oid => Ok(pg_sys::Oid::from(oid)),
    }
}
