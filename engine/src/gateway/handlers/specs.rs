//! Partition specs, as DuckDB has to see them: with a column for every field.
//!
//! DuckDB looks for the column of each partition field that files have or had. Where another program dropped it, a read fails
//! or ends the process (DuckDB 1.5.5). Such a field is shown as one of another column, with the transform `void`: DuckDB
//! finds no value of it in any file, and leaves out no file for it.

use serde_json::Value;

use super::head::{Object, number, parsed};

/// What is added to the ids of such fields, so that no file has them.
const FAR: i64 = 1 << 24;

/// Types of which any bytes are a value, or nearly so.
const TEXTS: &[&str] = &["binary", "string"];

/// The partition specs of a table's metadata; None if they are not understood.
pub fn shown(metadata: &Object) -> Option<Vec<Value>> {
    let mut specs: Vec<Value> = parsed(metadata, "partition-specs")?;
    // The columns of a table's only spec are there.
    if specs.len() > 1 {
        let schemas: Vec<Value> = parsed(metadata, "schemas")?;
        let current = number(metadata, "current-schema-id")?;
        let schema = schemas.iter().find(|schema| schema["schema-id"] == current)?;
        for spec in &mut specs {
            for field in spec.get_mut("fields")?.as_array_mut()? {
                if let Some(id) = field["source-id"].as_i64().filter(|id| column(schema, *id).is_none()) {
                    // Its schema may be gone too. Without an answer here the table would be shown as it is, with a stale head.
                    let dropped = schemas.iter().find_map(|schema| column(schema, id)?["type"].as_str());
                    replace(field, dropped.unwrap_or("string"), schema)?;
                }
            }
        }
    }
    Some(specs)
}

/// The column, or field of a column, with this id.
fn column(part: &Value, id: i64) -> Option<&Value> {
    match part {
        Value::Object(object) if object.get("id").is_some_and(|own| *own == id) => Some(part),
        Value::Object(object) => object.values().find_map(|value| column(value, id)),
        Value::Array(array) => array.iter().find_map(|value| column(value, id)),
        _ => None,
    }
}

fn replace(field: &mut Value, dropped: &str, schema: &Value) -> Option<()> {
    let transform = field["transform"].as_str()?;
    let keeps_type = transform == "identity" || transform.starts_with("truncate");
    let values = if keeps_type { dropped } else { "int" };
    field["source-id"] = stand_in(schema, values)?.into();
    field["transform"] = "void".into();
    field["field-id"] = (field["field-id"].as_i64()? + FAR).into();
    Some(())
}

/// A column to name instead of one with such values: for a condition on it, DuckDB reads their bounds as its own.
fn stand_in(schema: &Value, values: &str) -> Option<i64> {
    let columns = schema["fields"].as_array()?;
    let of = |types: &[&str]| types.iter().find_map(|ty| columns.iter().find(|c| c["type"] == *ty));
    of(alike(values)).or_else(|| of(TEXTS)).or(columns.first())?["id"].as_i64()
}

/// Types whose values take as many bytes; last the one that such a column may have been promoted to.
fn alike(ty: &str) -> &'static [&'static str] {
    match ty {
        "boolean" => &["boolean"],
        "int" | "date" | "float" => &["int", "date", "float", "long"],
        "long" | "double" | "time" | "timestamp" | "timestamptz" => &["long", "double", "timestamp", "timestamptz"],
        _ => TEXTS,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_dropped_column_has_a_stand_in() {
        let field = |id: i64, source: i64, transform: &str| json!({"field-id": id, "source-id": source, "transform": transform});
        let of = |columns: &[(i64, &str)]| -> Vec<Value> {
            columns.iter().map(|(id, ty)| json!({"id": id, "type": ty})).collect()
        };
        let schemas = json!([
            {"schema-id": 0, "fields": of(&[(1, "long"), (2, "string"), (3, "date"), (4, "timestamptz"), (5, "string")])},
            {"schema-id": 1, "fields": of(&[(1, "long"), (6, "date"), (5, "string")])}]);
        let shown = |specs: Value| {
            let metadata = json!({"current-schema-id": 1, "schemas": schemas, "partition-specs": specs}).to_string();
            shown(&serde_json::from_str(&metadata).unwrap())
        };
        let old = [
            field(1000, 2, "identity"),
            field(1001, 4, "day"),
            field(1002, 4, "identity"),
            field(1003, 1, "bucket[2]"),
        ];
        let expected = [
            field(1000 + FAR, 5, "void"),
            field(1001 + FAR, 6, "void"),
            field(1002 + FAR, 1, "void"),
            field(1003, 1, "bucket[2]"),
        ];
        assert_eq!(
            shown(json!([{"fields": old}, {"fields": []}])),
            Some(vec![json!({"fields": expected}), json!({"fields": []})])
        );
        let forgotten = json!([{"fields": [field(1000, 9, "identity")]}, {"fields": []}]);
        assert_eq!(shown(forgotten).unwrap()[0], json!({"fields": [field(1000 + FAR, 5, "void")]}));
        // The only one is left as it is, and what is not understood too.
        assert_eq!(shown(json!([{"fields": old}])), Some(vec![json!({"fields": old})]));
        assert_eq!(shown(json!([{"fields": 7}, {}])), None);
    }
}
