//! Reads tables that use a type or a transform which the `iceberg` crate does not know, and for which it rejects all
//! of their metadata.
//!
//! Such columns are left out, and such transforms become `unknown`. The true definition travels with the parsed metadata
//! in a property, which is never stored in the lake. The reduced definition must not be the base of a new one.

use iceberg::spec::{PrimitiveType, TableMetadata, Transform};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::error::{LakeError, Result};

const DEFINITION_PROPERTY: &str = "coldfront.true-definition";
/// The singular forms belong to format version 1.
const DEFINITION: [&str; 5] = ["schemas", "schema", "partition-specs", "partition-spec", "sort-orders"];
pub const TRANSFORM: &str = "unknown";

/// Parses a table's metadata, without the parts that are not known.
pub fn parse(text: &[u8]) -> serde_json::Result<TableMetadata> {
    serde_json::from_slice(text).or_else(|_| from_json(&serde_json::from_slice(text)?))
}

pub fn from_json(json: &Value) -> serde_json::Result<TableMetadata> {
    TableMetadata::deserialize(json).or_else(|error| {
        if !json.is_object() || !(json["properties"].is_object() || json["properties"].is_null()) {
            return Err(error);
        }
        let mut reduced = json.clone();
        let definition: Map<_, _> =
            DEFINITION.iter().filter_map(|key| Some((key.to_string(), json.get(key)?.clone()))).collect();
        reduce(&mut reduced, &[]);
        reduced["properties"][DEFINITION_PROPERTY] = json!(definition).to_string().into();
        serde_json::from_value(reduced)
    })
}

/// Serializes metadata with its true definition.
pub fn to_vec(metadata: &TableMetadata) -> serde_json::Result<Vec<u8>> {
    restored(metadata).map_or_else(|| serde_json::to_vec(metadata), |json| serde_json::to_vec(&json))
}

/// Returns the metadata with its true definition, or `None` if nothing was left out.
pub fn restored(metadata: &TableMetadata) -> Option<Value> {
    let (Value::Object(definition), mut json) = (definition(metadata)?, json!(metadata)) else { return None };
    json["properties"].as_object_mut()?.remove(DEFINITION_PROPERTY);
    json.as_object_mut()?.extend(definition);
    Some(json)
}

fn definition(metadata: &TableMetadata) -> Option<Value> {
    serde_json::from_str(metadata.properties().get(DEFINITION_PROPERTY)?).ok()
}

/// Returns the name of each current column that was left out, and the type that is not known.
pub fn columns(metadata: &TableMetadata) -> Vec<(String, String)> {
    let definition = definition(metadata).unwrap_or_default();
    let current = items(&definition["schemas"]).find(|schema| schema["schema-id"] == metadata.current_schema_id());
    columns_of(current.unwrap_or(&definition["schema"])).collect()
}

fn columns_of(schema: &Value) -> impl Iterator<Item = (String, String)> {
    items(&schema["fields"])
        .filter_map(|field| Some((field["name"].as_str()?.to_owned(), unknown_type(&field["type"], &[])?.to_owned())))
}

/// Fails if new files would lose a column, or new manifests a partition. Writers need not follow a sort order, and need
/// no former schema.
pub fn check_rows(what: &str, metadata: &TableMetadata) -> Result<()> {
    let Some(definition) = definition(metadata) else { return Ok(()) };
    let column = columns(metadata).first().map(describe_column);
    refuse("write to", what, column.or_else(|| describe_transform(&definition, "partition-specs")))
}

/// Fails if anything was left out, because a change of the definition would then drop it.
pub fn check_definition(what: &str, metadata: &TableMetadata) -> Result<()> {
    let Some(definition) = definition(metadata) else { return Ok(()) };
    let column = items(&definition["schemas"]).flat_map(columns_of).last();
    let transform = || DEFINITION.iter().find_map(|list| describe_transform(&definition, list));
    refuse("alter", what, column.as_ref().map(describe_column).or_else(transform))
}

fn refuse(action: &str, what: &str, reason: Option<String>) -> Result<()> {
    let Some(reason) = reason else { return Ok(()) };
    Err(LakeError::Refused(format!("cannot {action} {what} because {reason}: use an engine that supports it")))
}

fn describe_column((name, kind): &(String, String)) -> String {
    format!("its column \"{name}\" uses the type {kind}")
}

fn describe_transform(definition: &Value, list: &str) -> Option<String> {
    let mut terms = items(&definition[list]).flat_map(|item| items(&item["fields"]));
    let term = terms.find(|term| has_unknown_transform(term))?;
    Some(format!("one of its {} uses the transform {}", list.replace('-', " "), term["transform"]))
}

/// Removes what is not known from a table's definition. `other_types` are kept for a reader that knows them.
pub fn reduce(metadata: &mut Value, other_types: &[&str]) {
    let mut removed = Vec::new();
    for schema in items_mut(metadata, "schemas") {
        removed.extend(reduce_schema(schema, other_types));
    }
    removed.extend(metadata.get_mut("schema").into_iter().flat_map(|schema| reduce_schema(schema, other_types)));
    let current = items(&metadata["schemas"]).find(|schema| schema["schema-id"] == metadata["current-schema-id"]);
    let fields = current.unwrap_or(&metadata["schema"])["fields"].clone();
    let reduce_term = |term: &mut Value| {
        let source = &term["source-id"];
        let is_removed = removed.iter().any(|column| has_field(column, source)) && !has_field(&fields, source);
        if has_unknown_transform(term) || is_removed {
            // Every term needs a source, but nothing is derived from that of an unknown transform.
            (term["transform"], term["source-id"]) = (TRANSFORM.into(), fields[0]["id"].clone());
        }
    };
    items_mut(metadata, "partition-spec").for_each(&reduce_term);
    for list in ["partition-specs", "sort-orders"] {
        items_mut(metadata, list).flat_map(|item| items_mut(item, "fields")).for_each(&reduce_term);
    }
}

/// Returns the removed columns. A nested column goes as a whole, because a part of its value would pass for all of it.
fn reduce_schema(schema: &mut Value, other_types: &[&str]) -> Vec<Value> {
    let Some(fields) = schema.get_mut("fields").and_then(Value::as_array_mut) else { return Vec::new() };
    let removed: Vec<_> = fields.extract_if(.., |field| unknown_type(&field["type"], other_types).is_some()).collect();
    if items(&schema["identifier-field-ids"]).any(|id| !has_field(&schema["fields"], id)) {
        schema["identifier-field-ids"] = json!([]);
    }
    removed
}

fn has_field(part: &Value, id: &Value) -> bool {
    match part {
        Value::Object(object) => object.get("id") == Some(id) || object.values().any(|value| has_field(value, id)),
        other => items(other).any(|value| has_field(value, id)),
    }
}

fn unknown_type<'a>(kind: &'a Value, other_types: &[&str]) -> Option<&'a str> {
    if let Some(name) = kind.as_str() {
        // The inherent function of the same name rejects `decimal` and `fixed`.
        let is_known =
            <PrimitiveType as Deserialize>::deserialize(kind).is_ok() || other_types.contains(&name.split('(').next()?);
        return (!is_known).then_some(name);
    }
    match kind["type"].as_str()? {
        "struct" => items(&kind["fields"]).find_map(|field| unknown_type(&field["type"], other_types)),
        "list" | "map" => ["element", "key", "value"].iter().find_map(|part| unknown_type(&kind[part], other_types)),
        other => Some(other),
    }
}

/// A transform of several columns has `source-ids` instead of `source-id`.
fn has_unknown_transform(term: &Value) -> bool {
    term["transform"].as_str().is_some_and(|name| name.parse::<Transform>().is_err() || term["source-id"].is_null())
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn items_mut<'a>(object: &'a mut Value, key: &str) -> impl Iterator<Item = &'a mut Value> + use<'a> {
    object.get_mut(key).and_then(Value::as_array_mut).into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_type_of_the_crate_is_known() {
        let plain = "boolean int long float double date time timestamp timestamptz timestamp_ns string uuid binary";
        for name in plain.split(' ').chain(["decimal(9,2)", "decimal(38, 0)", "fixed[16]"]) {
            assert_eq!(unknown_type(&json!(name), &[]), None);
        }
        assert_eq!(unknown_type(&json!({"type": "list", "element": "variant"}), &[]), Some("variant"));
    }
}
