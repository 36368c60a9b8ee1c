//! SQL functions behind `coldfront.create_iceberg_table`: types, names, partition terms.

use coldfront_core::{ident::TableRef, partition, quote};
use pgrx::{JsonB, iter::TableIterator, name, pg_extern};
use serde_json::json;

use crate::{
    convert::{
        declared::{columns, name_column, parse, partition_terms, resolve, typed},
        relabel,
    },
    error::OrRaise,
};

#[pg_extern]
fn _iceberg_storage_type(declared: &str) -> String {
    resolve(declared).or_raise().storage.sql()
}

#[pg_extern]
fn _is_relabeling(from: &str, to: &str) -> bool {
    relabel::keeps_stored_values(parse(from).or_raise(), parse(to).or_raise())
}

/// Returns the name of the conversion between two types, and the stored type to which it applies.
#[pg_extern]
fn _conversion(from: &str, to: &str) -> Option<JsonB> {
    let (conversion, is_list) = relabel::conversion(parse(from).or_raise(), parse(to).or_raise())?;
    let source = format!("{}{}", conversion.types().0, if is_list { "[]" } else { "" });
    Some(JsonB(json!({"name": conversion, "source": source})))
}

#[pg_extern]
fn _default_bytes(property: &str) -> Option<Vec<u8>> {
    coldfront_core::default_property::decode(property)
}

/// Returns the Iceberg type of a PostgreSQL type, in the format of table metadata.
#[pg_extern]
fn _iceberg_type(declared: &str) -> JsonB {
    JsonB(resolve(declared).or_raise().storage.iceberg())
}

#[pg_extern]
fn _table_definition(names: Vec<String>, types: Vec<String>, partition_by: Vec<String>, keys: Vec<String>) -> JsonB {
    let columns = columns(&names, &types, &[partition_by.as_slice(), keys.as_slice()].concat());
    JsonB(json!({"columns": columns, "partition_by": partition_terms(&partition_by, names, &types)}))
}

/// Returns each column's PostgreSQL type name, storage type and vector dimensions. Errors name the column.
#[pg_extern]
fn _column_types(
    names: Vec<String>,
    types: Vec<String>,
) -> TableIterator<
    'static,
    (name!(position, i32), name!(declared, String), name!(storage, String), name!(dimensions, Option<i32>)),
> {
    let mut rows = Vec::new();
    for (i, (column, text)) in names.iter().zip(&types).enumerate() {
        let resolved = resolve(text).map_err(|error| name_column(error, column)).or_raise();
        let dimensions = resolved.dimensions.and_then(|n| i32::try_from(n).ok());
        rows.push((i as i32 + 1, resolved.declared, resolved.storage.sql(), dimensions));
    }
    TableIterator::new(rows)
}

/// Returns CHECK conditions that exclude the values that the engine would assign to the wrong partition.
#[pg_extern]
fn _partition_checks(terms: Vec<String>, names: Vec<String>, types: Vec<String>) -> Vec<String> {
    partition::smallest_values(&terms, &typed(names, &types))
        .into_iter()
        .map(|(column, smallest)| format!("{} >= '{smallest}'::bigint", quote::ident(&column)))
        .collect()
}

#[pg_extern]
fn _engine_ident(name: &str) -> String {
    quote::ident(name)
}

#[pg_extern]
fn _table_ref(namespace: &str, table: &str) -> String {
    TableRef::new(namespace, table).to_string()
}
