//! The value that a column has in the data files that were written before it was added. A stored NULL stays NULL.
//!
//! Format version 2 forbids `initial-default`, so a table property holds the value instead, by field ID and in hexadecimal
//! (Spec, "Binary single-value serialization"). Other programs ignore it. It stays after the files have been filled,
//! because old snapshots need it, and because a rollback brings their files back. Only the renaming of an enum label in it
//! removes it, which also ends the access to those snapshots.

use coldfront_core::default_property;
use iceberg::spec::{DataFile, Datum, Literal, NestedField, PrimitiveLiteral, PrimitiveType, TableMetadata, Type};

use super::conversions;

pub const PROPERTY_PREFIX: &str = "coldfront.initial-default.";
const BATCH_BYTES: usize = 32 << 20;

/// Returns the default of a field, from the schema or from its property. That of a list or a struct is the text
/// of PostgreSQL's value.
pub fn of(metadata: &TableMetadata, field: &NestedField) -> Option<PrimitiveLiteral> {
    match &field.initial_default {
        Some(value) => Literal::as_primitive_literal(value),
        None if matches!(*field.field_type, Type::List(_) | Type::Struct(_)) => {
            decode(property(metadata, field.id)?, &PrimitiveType::String)
        }
        None => decode(property(metadata, field.id)?, field.field_type.as_primitive_type()?),
    }
}

pub fn property(metadata: &TableMetadata, field_id: i32) -> Option<&String> {
    metadata.properties().get(&format!("{PROPERTY_PREFIX}{field_id}"))
}

/// Reads the value of a property. Its column may have been widened since.
pub fn decode(text: &str, kind: &PrimitiveType) -> Option<PrimitiveLiteral> {
    Some(Datum::try_from_bytes(&default_property::decode(text)?, kind.clone()).ok()?.literal().clone())
}

/// Returns how many rows of an older file may be read at once. Each of them gets its own copy of the defaults.
pub fn batch_rows(metadata: &TableMetadata, usual: usize) -> usize {
    let stored = field_ids(metadata).into_iter().filter_map(|id| default_property::decode(property(metadata, id)?));
    (BATCH_BYTES / stored.map(|value| value.len()).sum::<usize>().max(1)).clamp(1, usual)
}

/// Returns the IDs of the current fields that older files may lack, because they have such a property or
/// [former fields](conversions).
pub fn field_ids(metadata: &TableMetadata) -> Vec<i32> {
    counted_ids(metadata).into_iter().map(|(id, _)| id).collect()
}

/// Pairs each of those IDs with the one under which manifests count the values of the column.
pub fn counted_ids(metadata: &TableMetadata) -> Vec<(i32, i32)> {
    let schema = conversions::file_schema(metadata);
    let has_property = |id| property(metadata, id).or(conversions::property(metadata, id)).is_some();
    let fields = schema.as_struct().fields().iter().filter(|field| has_property(field.id));
    fields.map(|field| (field.id, counted_id(field))).collect()
}

/// Manifests count only the values of primitive fields, so the first of those stands for a list or a struct.
pub fn counted_id(field: &NestedField) -> i32 {
    match &*field.field_type {
        Type::List(list) => counted_id(&list.element_field),
        Type::Struct(members) => members.fields().first().map_or(field.id, |first| counted_id(first)),
        _ => field.id,
    }
}

/// Returns those of the [`counted_ids`] that a data file may lack. ColdFront counts the values of these columns whatever
/// the table's metrics mode is, so a file that it has rewritten lacks none.
pub fn lacking(file: &DataFile, columns: &[(i32, i32)]) -> Vec<i32> {
    columns.iter().filter(|(_, counted)| !file.value_counts().contains_key(counted)).map(|(id, _)| *id).collect()
}

/// Whether the statistics of a data file prove that it has nothing but the default in a column.
pub fn is_constant_in(metadata: &TableMetadata, field: &NestedField, file: &DataFile) -> bool {
    let bounds = [file.lower_bounds(), file.upper_bounds()].map(|bounds| bounds.get(&field.id).map(Datum::literal));
    of(metadata, field).is_some_and(|value| bounds == [Some(&value); 2])
        && file.null_value_counts().get(&field.id) == Some(&0)
        && file.nan_value_counts().get(&field.id).is_none_or(|count| *count == 0)
}
