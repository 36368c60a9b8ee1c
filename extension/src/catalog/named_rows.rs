//! Reads the rows that the extension's tables keep under the name of a user's table, without a query.

use std::ffi::CStr;

use pgrx::pg_sys::{Datum, Oid};

use crate::pg::{catalog, handles::Snapshot, partition, tuples};

/// Reads two columns from one of the extension's tables, whose rows begin with the schema and the name of a user's table.
/// A partition that is tiered by rows is listed under the name of an ancestor. Rows with a NULL are skipped.
/// Without a snapshot, it reads the latest rows.
pub fn rows_about<T>(
    table: Oid,
    source: &str,
    columns: [&CStr; 2],
    snapshot: Option<Snapshot<'_>>,
    read: impl Fn([Datum; 2]) -> T,
) -> Option<Vec<T>> {
    let source = Oid::from(catalog::relation_oid("coldfront", source));
    let (first, second) = (catalog::column_number(source, columns[0])?, catalog::column_number(source, columns[1])?);
    let ancestors = partition::with_ancestors(table);
    let names: Vec<_> = ancestors.map(catalog::schema_and_name).collect();
    let rows = tuples::matching_all((source, Oid::INVALID), &[], snapshot, |row| {
        // SAFETY: the first two columns have the type name.
        let name = |column| row.get(column).map(|name| unsafe { catalog::text(name.cast_mut_ptr()) });
        let values = [row.get(first)?, row.get(second)?];
        names.contains(&(name(1)?, name(2)?)).then(|| read(values))
    });
    Some(rows.into_iter().flatten().collect())
}
