//! Shows DuckDB the [defaults](coldfront_lake::metadata::defaults) of added columns as their `initial-default`, which it
//! applies to older files in any format version. It sees the [hidden] columns too, unless their defaults have no form in
//! JSON. Like other engines, it sees a [converted](conversions) column only as its stand-in.

use std::sync::Arc;

use chrono::{DateTime, Datelike, TimeDelta};
use coldfront_core::frame::Failure;
use coldfront_core::ident::TableRef;
use coldfront_core::{lake_names, sqlstate};
use coldfront_lake::metadata::defaults::{self, PROPERTY_PREFIX};
use coldfront_lake::metadata::{conversions, hidden};
use iceberg::spec::{NestedField, PrimitiveLiteral, PrimitiveType, TableMetadata, Type};
use serde_json::{Number, Value, json};

use crate::error::failure;

/// Adds the hidden columns and the defaults that a table's properties hold to its schemas.
pub fn show(properties: &Value, current_schema_id: Option<i64>, schemas: &mut Value) {
    let mut all = schemas.as_array_mut().into_iter().flatten();
    if let Some(current) = all.find(|schema| schema["schema-id"].as_i64() == current_schema_id)
        && let Some(mut fields) = properties[hidden::PROPERTY].as_str().and_then(hidden::parse)
        && let Ok(stored) = serde_json::from_value(current.clone())
    {
        fields.retain(|field| is_shown(field, |key| properties[key].as_str()));
        hidden::merged(&stored, fields, |_| None).into_iter().for_each(|full| *current = json!(full));
    }
    let schemas = schemas.as_array_mut().into_iter().flatten();
    for field in schemas.filter_map(|schema| schema.get_mut("fields")?.as_array_mut()).flatten() {
        if let Some(stored) = properties[format!("{PROPERTY_PREFIX}{}", field["id"])].as_str()
            && let Ok(Type::Primitive(kind)) = serde_json::from_value(field["type"].clone())
            && let Some(value) = defaults::decode(stored, &kind).and_then(|value| to_json(value, &kind))
        {
            field["initial-default"] = value;
        }
    }
}

/// Whether DuckDB can read a hidden field in all files.
fn is_shown<'a>(field: &NestedField, property: impl Fn(&str) -> Option<&'a str>) -> bool {
    let Some(kind) = field.field_type.as_primitive_type() else { return false };
    let has_json_form = |stored| defaults::decode(stored, kind).and_then(|value| to_json(value, kind)).is_some();
    property(&format!("{}{}", conversions::PROPERTY_PREFIX, field.id)).is_none()
        && property(&format!("{PROPERTY_PREFIX}{}", field.id)).is_none_or(has_json_form)
}

/// Returns the content of a metadata file for DuckDB.
pub fn metadata_file(metadata: &TableMetadata) -> serde_json::Result<Vec<u8>> {
    if defaults::field_ids(metadata).is_empty() && hidden::fields(metadata).is_empty() {
        return serde_json::to_vec(metadata);
    }
    let mut json = serde_json::to_value(metadata)?;
    show(&json["properties"].clone(), Some(metadata.current_schema_id().into()), &mut json["schemas"]);
    serde_json::to_vec(&json)
}

/// Fails if a commit of DuckDB could lose a column that it does not see, by changing the schema or by copying rows.
pub fn require_all_columns(table: &TableRef, metadata: &TableMetadata, updates: &[&Value]) -> Result<(), Failure> {
    let sets_schema = updates.iter().any(|update| update["action"] == "set-current-schema");
    let mut operations = updates.iter().filter_map(|update| update["snapshot"]["summary"]["operation"].as_str());
    let copies_rows = operations.any(|operation| !matches!(operation, "append" | "delete"));
    let may_be_lost = |field: &NestedField| {
        !is_shown(field, |key| metadata.properties().get(key).map(String::as_str))
            && (sets_schema || (copies_rows && conversions::stand_in(metadata, field.id).is_none()))
    };
    match hidden::fields(metadata).into_iter().find(|field| may_be_lost(field)) {
        Some(field) => {
            let message =
                format!("raw SQL cannot change {table} until its data files have the column \"{}\"", field.name);
            let hint = Some("Call coldfront.fill_columns() for the table, and wait for the compactor.".to_owned());
            Err(Failure { hint, ..failure(sqlstate::NOT_IN_PREREQUISITE_STATE, message) })
        }
        None => Ok(()),
    }
}

/// Removes the defaults from a schema that DuckDB commits, because format version 2 forbids them.
pub fn hide_in_update(update: &mut Value, metadata: &TableMetadata) {
    let ids = defaults::field_ids(metadata);
    let fields = update.pointer_mut("/schema/fields").and_then(Value::as_array_mut).into_iter().flatten();
    for field in fields.filter(|field| ids.iter().any(|id| field["id"] == *id)).filter_map(Value::as_object_mut) {
        field.retain(|key, _| key != "initial-default" && key != "write-default");
    }
}

/// DuckDB also gives the default to a new row that omits the column. Returns the metadata without defaults for the target
/// of an INSERT that does not read it.
pub fn hidden_from_insert(table: &TableRef, metadata: &TableMetadata, sql: &str) -> Option<Arc<TableMetadata>> {
    if defaults::field_ids(metadata).is_empty() {
        return None;
    }
    let (tables, names) = (lake_names::tables(sql), lake_names::with_catalog(sql, "\0").matches('\0').count());
    let is_insert = sql.trim_start().get(.."insert".len()).is_some_and(|word| word.eq_ignore_ascii_case("insert"));
    let may_read = names > tables.len() || lake_names::is_script(sql) || lake_names::has_keyword(sql, &["update"]);
    if !is_insert || may_read || tables.first() != Some(table) {
        return None;
    }
    let mut json = serde_json::to_value(metadata).ok()?;
    json["properties"].as_object_mut()?.retain(|key, _| !key.starts_with(PROPERTY_PREFIX));
    serde_json::from_value(json).ok().map(Arc::new)
}

/// Spec, "JSON single-value serialization". It has no form for a float that is not finite, or for a year that does not have
/// four digits.
fn to_json(value: PrimitiveLiteral, kind: &PrimitiveType) -> Option<Value> {
    use PrimitiveLiteral as L;
    let time = |micros, format| {
        let time = DateTime::from_timestamp_micros(micros).filter(|time| (1..=9999).contains(&time.year()))?;
        Some(time.format(format).to_string().into())
    };
    Some(match (value, kind) {
        (L::Int(days), PrimitiveType::Date) => time(TimeDelta::days(days.into()).num_microseconds()?, "%F")?,
        (L::Long(micros), PrimitiveType::Time) => time(micros, "%T%.6f")?,
        (L::Long(micros), PrimitiveType::Timestamp) => time(micros, "%FT%T%.6f")?,
        (L::Long(micros), PrimitiveType::Timestamptz) => time(micros, "%FT%T%.6f+00:00")?,
        (L::Int128(unscaled), PrimitiveType::Decimal { scale, .. }) => {
            let digits = format!("{:01$}", unscaled.unsigned_abs(), *scale as usize + 1);
            let (whole, fraction) = digits.split_at(digits.len() - *scale as usize);
            format!("{}{whole}.{fraction}", if unscaled < 0 { "-" } else { "" }).into()
        }
        (L::Boolean(value), _) => value.into(),
        (L::Int(value), _) => value.into(),
        (L::Long(value), _) => value.into(),
        (L::Float(value), _) => Number::from_f64(value.0.into())?.into(),
        (L::Double(value), _) => Number::from_f64(value.0)?.into(),
        (L::String(value), _) => value.into(),
        (L::Binary(value), _) => hex::encode(value).into(),
        (L::UInt128(value), _) => uuid::Uuid::from_u128(value).to_string().into(),
        (L::Int128(_) | L::AboveMax | L::BelowMin, _) => return None,
    })
}
