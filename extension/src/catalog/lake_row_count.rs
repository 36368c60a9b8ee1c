//! Reads and writes `coldfront.lake_row_count`, so that `pg_class.reltuples` can count cold rows without the lake.

use pgrx::pg_sys;

use super::registry;
use crate::pg::{handles::Field, own_relations, row::Lookup, xact};

/// Attribute numbers.
const TABLE: i16 = 1;
const ROWS: i16 = 2;

/// Returns `None` until the extension has been updated.
fn with_lookup<T>(table: &str, action: impl FnOnce(&Lookup<'_>) -> T) -> Option<T> {
    let oid = |name| Some(own_relations::oid("coldfront", name)).filter(|oid| *oid != 0).map(pg_sys::Oid::from);
    let (relation, index) = (oid("lake_row_count")?, oid("lake_row_count_pkey")?);
    Some(action(&Lookup { relation, index, keys: &[(TABLE, table)], column: TABLE }))
}

/// Returns the number of rows that an Iceberg table had after this database's last commit to it.
pub fn newest(table: &str) -> Option<i64> {
    with_lookup(table, |lookup| lookup.find(None, |row| row.number(ROWS)))??
}

/// Records the result of a commit, if the table is registered. The caller holds the lock on the table's commits.
pub fn write(table: &str, rows: Option<i64>) {
    xact::with_snapshot(|| {
        if newest(table) != rows && registry::entry(|entry| entry.iceberg_table == table).is_some() {
            let values = rows.map(|rows| [Field::Text(table), Field::number(rows)]);
            with_lookup(table, |lookup| lookup.replace(values));
        }
    });
}
