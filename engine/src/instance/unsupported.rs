//! Detects features of other programs' tables that DuckDB does not read according to the Iceberg
//! specification.

use serde::Deserialize;
use serde_json::{Value, value::RawValue};

use crate::gateway::client::TableMetadata;

/// A column's id, name and type.
type Column = (i64, String, String);

/// Returns the bucketed columns on which DuckDB would prune files that contain matching rows.
pub fn misplaced(metadata: &TableMetadata, columns: &[Column]) -> Vec<String> {
    let fields = metadata.partition_specs.iter().filter_map(|spec| spec["fields"].as_array()).flatten();
    let found = fields.filter_map(|field| {
        let (_, name, ty) = columns.iter().find(|(id, ..)| field["source-id"].as_i64() == Some(*id))?;
        hashes_incorrectly(field["transform"].as_str()?, ty).then(|| name.clone())
    });
    found.collect()
}

/// DuckDB hashes a uuid with its first bit flipped (iceberg extension 45163a28).
fn hashes_incorrectly(transform: &str, ty: &str) -> bool {
    transform.starts_with("bucket") && ty == "uuid"
}

/// Columns of the current schema that are neither lists, nor structs, nor maps.
pub fn columns(metadata: &TableMetadata) -> Vec<Column> {
    #[derive(Deserialize)]
    struct Schema<'a> {
        #[serde(rename = "schema-id")]
        id: Option<i64>,
        #[serde(borrow)]
        fields: Option<&'a RawValue>,
    }
    let schemas: Vec<Schema> = serde_json::from_str(&metadata.schemas).unwrap_or_default();
    let current = schemas.iter().find(|schema| schema.id == Some(metadata.current_schema_id));
    let fields = current.and_then(|schema| serde_json::from_str::<Vec<Value>>(schema.fields?.get()).ok());
    let column = |field: Value| {
        Some((field["id"].as_i64()?, field["name"].as_str()?.to_owned(), field["type"].as_str()?.to_owned()))
    };
    fields.into_iter().flatten().filter_map(column).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table(ty: &str, transform: &str) -> TableMetadata {
        serde_json::from_value(serde_json::json!({
            "location": "l", "table-uuid": "u", "current-schema-id": 1, "default-spec-id": 0,
            "schemas": [{"schema-id": 1, "fields": [{"id": 1, "name": "id", "type": "long"}, {"id": 2, "name": "k", "type": ty}]}],
            "partition-specs": [{"spec-id": 0, "fields": [{"source-id": 2, "field-id": 1000, "transform": transform}]}],
        }))
        .unwrap()
    }

    fn misplaced_by(ty: &str, transform: &str) -> Vec<String> {
        let table = table(ty, transform);
        misplaced(&table, &columns(&table))
    }

    #[test]
    fn only_buckets_of_uuids_are_misplaced() {
        assert_eq!(misplaced_by("uuid", "bucket[16]"), ["k"]);
        assert_eq!(misplaced_by("long", "bucket[16]"), [""; 0]);
    }
}
