//! Builds the updates that change a table's partition spec and sort order. Existing files keep their partitions.

use coldfront_core::frame::Failure;
use coldfront_core::ident::TableRef;
use coldfront_core::{partition, sqlstate};
use coldfront_lake::metadata::moved_specs::unused_name;
use coldfront_lake::metadata::{FullSchema, columns, conversions};
use coldfront_lake::write;
use iceberg::TableUpdate;
use iceberg::spec::{NestedFieldRef, PartitionField, PrimitiveType, Schema, TableMetadata, Transform};
use serde_json::{Value, json};

use crate::error::failure;
use crate::publish::change::{invalid, parse};

type Updates = Result<Vec<TableUpdate>, Failure>;

pub fn partition_by(table: &TableRef, metadata: &TableMetadata, terms: &[String]) -> Updates {
    let earlier = || metadata.partition_specs_iter().flat_map(|spec| spec.fields());
    let (mut fields, mut last_id) = (Vec::new(), metadata.last_partition_id().max(999));
    let schema = metadata.full_schema();
    for text in terms {
        let (source, kind, transform) = resolve(table, &schema, text)?;
        let source_id = conversions::ordering_id(metadata, source);
        // Iceberg requires that a field of an earlier spec keep its ID.
        let (id, name) = match earlier().find(|field| field.source_id == source_id && field.transform == transform) {
            Some(field) => (field.field_id, free_name(field, &schema)),
            None => {
                last_id += 1;
                let is_plain = transform == Transform::Identity && earlier().all(|field| field.name != source.name);
                let derived = unused_name(format!("{}_{kind}_{last_id}", source.name), &schema);
                (last_id, if is_plain { source.name.clone() } else { derived })
            }
        };
        fields.push(json!({"source-id": source_id, "field-id": id, "name": name, "transform": transform}));
    }
    use_spec(table, metadata, &fields)
}

/// Renames the partition fields whose names other columns take in `schema`, because Iceberg forbids such a spec. A
/// field keeps its name when its own column is renamed.
pub(super) fn free_names(table: &TableRef, metadata: &TableMetadata, schema: &Schema) -> Updates {
    let present = metadata.default_partition_spec().fields();
    let renamed = |field: &PartitionField| PartitionField { name: free_name(field, schema), ..field.clone() };
    match present.iter().map(renamed).collect::<Vec<_>>() {
        fields if fields == present => Ok(Vec::new()),
        fields => use_spec(table, metadata, &fields.iter().map(|field| json!(field)).collect::<Vec<_>>()),
    }
}

fn free_name(field: &PartitionField, schema: &Schema) -> String {
    match schema.field_id_by_name(&field.name) {
        Some(column)
            if column != field.source_id || !matches!(field.transform, Transform::Identity | Transform::Void) =>
        {
            unused_name(format!("{}_{}", field.name, field.field_id), schema)
        }
        _ => field.name.clone(),
    }
}

fn use_spec(table: &TableRef, metadata: &TableMetadata, fields: &[Value]) -> Updates {
    if let Some(spec) = metadata.partition_specs_iter().find(|spec| json!(spec.fields()) == json!(fields)) {
        return Ok(vec![TableUpdate::SetDefaultSpec { spec_id: spec.spec_id() }]);
    }
    let add = parse(table, json!({"action": "add-spec", "spec": {"fields": fields}}))?;
    Ok(vec![add, TableUpdate::SetDefaultSpec { spec_id: -1 }])
}

/// Returns the partition fields of a new table. They are named as in tables that DuckDB creates.
pub(super) fn first_spec(table: &TableRef, schema: &Schema, terms: &[String]) -> Result<Vec<Value>, Failure> {
    let fields = terms.iter().zip(1000..).map(|(text, id)| {
        let (source, kind, transform) = resolve(table, schema, text)?;
        let prefix = transform.to_string().replace(['[', ']'], "_").replace("bucket", &kind);
        let name = unused_name(format!("{prefix}_{}_{}", source.name, source.id), schema);
        Ok(json!({"source-id": source.id, "field-id": id, "name": name, "transform": transform}))
    });
    fields.collect()
}

/// Returns the column of a partition term, the name of its transform as written, and the transform.
fn resolve<'a>(
    table: &TableRef,
    schema: &'a Schema,
    text: &str,
) -> Result<(&'a NestedFieldRef, String, Transform), Failure> {
    let term = partition::parse(text).ok_or_else(|| invalid(table, format!("invalid partition term \"{text}\"")))?;
    let source = column(table, schema, &term.column)?;
    let kind = term.iceberg_transform().unwrap_or("identity");
    let transform = term.argument.map_or(kind.to_owned(), |argument| format!("{kind}[{argument}]"));
    let transform = transform.parse::<Transform>().map_err(|cause| invalid(table, cause))?;
    // DuckDB prunes uuid buckets incorrectly.
    if term.transform.as_deref() == Some("bucket")
        && source.field_type.as_primitive_type() == Some(&PrimitiveType::Uuid)
    {
        let message =
            format!("cannot partition existing table {table} by {text} of type uuid without the option uuid_buckets");
        return Err(failure(sqlstate::FEATURE_NOT_SUPPORTED, message));
    }
    Ok((source, term.transform.as_deref().unwrap_or(kind).to_owned(), transform))
}

pub fn sort_all_by(table: &TableRef, metadata: &TableMetadata, keys: &[String]) -> Updates {
    let mut updates = sort_by(table, metadata, keys)?;
    let unchanged = [TableUpdate::SetDefaultSortOrder { sort_order_id: metadata.default_sort_order_id() }];
    if !keys.is_empty() && updates != unchanged && metadata.current_snapshot().is_some() {
        updates.push(write::note_unsorted(metadata));
    }
    Ok(updates)
}

pub fn sort_by(table: &TableRef, metadata: &TableMetadata, keys: &[String]) -> Updates {
    let (mut fields, schema) = (Vec::new(), metadata.full_schema());
    for text in keys {
        let (rest, place) = strip_keyword(text, &["first", "last"]);
        let (rest, nulls) = match strip_keyword(rest, &["nulls"]) {
            (rest, Some(_)) if place.is_some() => (rest, place),
            _ => (text.as_str(), None),
        };
        let (rest, direction) = strip_keyword(rest, &["asc", "desc"]);
        let term = partition::parse(rest).filter(|term| term.transform.is_none()).ok_or_else(|| {
            invalid(table, format!("sort key \"{text}\" is not of the form column [ASC | DESC] [NULLS FIRST | LAST]"))
        })?;
        let nulls = nulls.unwrap_or(if direction == Some("desc") { "first" } else { "last" });
        fields.push(json!({
            "source-id": conversions::ordering_id(metadata, column(table, &schema, &term.column)?), "transform": "identity",
            "direction": direction.unwrap_or("asc"), "null-order": format!("nulls-{nulls}"),
        }));
    }
    if let Some(order) = metadata.sort_orders_iter().find(|order| json!(order.fields) == json!(fields)) {
        return Ok(vec![TableUpdate::SetDefaultSortOrder { sort_order_id: order.order_id }]);
    }
    // The ID 0 is reserved for the empty order. Any other is reassigned when the update is applied.
    let order = json!({"order-id": i32::from(!fields.is_empty()), "fields": fields});
    let add = parse(table, json!({"action": "add-sort-order", "sort-order": order}))?;
    Ok(vec![add, TableUpdate::SetDefaultSortOrder { sort_order_id: -1 }])
}

/// Splits off the last of several words if it is one of the keywords.
fn strip_keyword<'a>(text: &'a str, keywords: &[&'static str]) -> (&'a str, Option<&'static str>) {
    let Some((rest, word)) = text.trim().rsplit_once(char::is_whitespace) else { return (text, None) };
    keywords
        .iter()
        .find(|keyword| keyword.eq_ignore_ascii_case(word))
        .map_or((text, None), |found| (rest, Some(*found)))
}

fn column<'a>(table: &TableRef, schema: &'a Schema, name: &str) -> Result<&'a NestedFieldRef, Failure> {
    let field = columns::field_of(schema, name);
    match field {
        Some(field) if field.field_type.is_primitive() => Ok(field),
        Some(_) => {
            Err(invalid(table, format!("column \"{name}\" is a list or a struct, which has no order in Iceberg")))
        }
        None => Err(failure(
            sqlstate::UNDEFINED_COLUMN,
            format!("column \"{name}\" of Iceberg table {table} does not exist"),
        )),
    }
}
