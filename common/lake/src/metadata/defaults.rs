//! The value that a column has in the data files that were written before it was added. A stored NULL stays NULL.
//!
//! Format version 2 forbids `initial-default`, so a table property holds the value instead, by field ID and in hexadecimal
//! (Spec, "Binary single-value serialization"). Other programs ignore it. It is never removed, because old snapshots need
//! it, and because a rollback brings their files back.

use iceberg::spec::{DataFile, Datum, Literal, NestedField, PrimitiveLiteral, PrimitiveType, TableMetadata};

pub const PROPERTY_PREFIX: &str = "coldfront.initial-default.";

/// Returns the default of a field, from the schema or from its property.
pub fn of(metadata: &TableMetadata, field: &NestedField) -> Option<PrimitiveLiteral> {
    match &field.initial_default {
        Some(value) => Literal::as_primitive_literal(value),
        None => decode(property(metadata, field.id)?, field.field_type.as_primitive_type()?),
    }
}

pub fn property(metadata: &TableMetadata, field_id: i32) -> Option<&String> {
    metadata.properties().get(&format!("{PROPERTY_PREFIX}{field_id}"))
}

/// Reads the value of a property. Its column may have been widened since.
pub fn decode(text: &str, kind: &PrimitiveType) -> Option<PrimitiveLiteral> {
    let bytes = (0..text.len()).step_by(2).map(|at| u8::from_str_radix(text.get(at..at + 2)?, 16).ok());
    Some(Datum::try_from_bytes(&bytes.collect::<Option<Vec<_>>>()?, kind.clone()).ok()?.literal().clone())
}

/// Returns the IDs of the current columns that have such a property.
pub fn field_ids(metadata: &TableMetadata) -> Vec<i32> {
    let ids = metadata.current_schema().as_struct().fields().iter().map(|field| field.id);
    ids.filter(|id| property(metadata, *id).is_some()).collect()
}

/// Whether a data file may lack a column. ColdFront counts the values of these columns whatever the table's metrics mode
/// is, so a file that it has rewritten never does.
pub fn may_lack(file: &DataFile, field_id: i32) -> bool {
    !file.value_counts().contains_key(&field_id)
}
