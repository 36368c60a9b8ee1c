//! Converts columns to a table's current schema: those of a file by field ID, and those of new rows by name.
//! Spec, "Column Projection" and "Schema Evolution".

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::{
    Array, ArrayRef, BooleanArray, Decimal128Array, FixedSizeBinaryArray, Float32Array, Float64Array, Int32Array,
    Int64Array, LargeBinaryArray, ListArray, MapArray, RecordBatch, RecordBatchOptions, StringArray, StructArray,
    new_null_array,
};
use arrow_cast::CastOptions;
use arrow_schema::extension::{EXTENSION_TYPE_NAME_KEY, ExtensionType, Uuid};
use arrow_schema::{DataType, Field, FieldRef, Fields, SchemaRef, TimeUnit};
use iceberg::arrow::{arrow_primitive_to_literal, schema_to_arrow_schema, type_to_arrow_type};
use iceberg::spec::{NestedField, PrimitiveLiteral, PrimitiveType, Schema, TableMetadata, Type};
use parquet::arrow::PARQUET_FIELD_ID_META_KEY;
use parquet::schema::types::ColumnDescriptor;

use super::converted;
use crate::error::{InArrow, InIceberg, LakeError, Result};
use crate::metadata::{conversions, defaults};

/// Returns the Arrow schema of a table's files, with field IDs. UUIDs are annotated, or they would be written as bytes.
pub fn arrow_schema(schema: &Schema) -> Result<SchemaRef> {
    let arrow = schema_to_arrow_schema(schema).in_iceberg("the table's schema")?;
    let fields: Fields = arrow.fields().iter().map(|field| annotate(field, schema)).collect();
    Ok(Arc::new(arrow_schema::Schema::new(fields)))
}

fn annotate(field: &FieldRef, schema: &Schema) -> FieldRef {
    let kind = match field.data_type() {
        DataType::Struct(fields) => DataType::Struct(fields.iter().map(|child| annotate(child, schema)).collect()),
        DataType::List(item) => DataType::List(annotate(item, schema)),
        DataType::Map(entries, sorted) => DataType::Map(annotate(entries, schema), *sorted),
        other => other.clone(),
    };
    let mut out = field.as_ref().clone().with_data_type(kind);
    let iceberg = field_id(field).and_then(|id| schema.field_by_id(id));
    if iceberg.is_some_and(|iceberg| *iceberg.field_type == Type::Primitive(PrimitiveType::Uuid)) {
        let mut metadata = out.metadata().clone();
        metadata.insert(EXTENSION_TYPE_NAME_KEY.to_owned(), Uuid::NAME.to_owned());
        out.set_metadata(metadata);
    }
    Arc::new(out)
}

/// Returns the Iceberg field ID of an Arrow field.
pub fn field_id(field: &Field) -> Option<i32> {
    field.metadata().get(PARQUET_FIELD_ID_META_KEY)?.parse().ok()
}

/// Returns the Iceberg field ID of a Parquet column.
pub fn column_id(column: &ColumnDescriptor) -> Option<i32> {
    let info = column.self_type().get_basic_info();
    info.has_id().then(|| info.id())
}

/// Returns the memory that the rows of a batch use, without the rest of the buffers that they may be a slice of.
pub fn slice_bytes(batch: &RecordBatch) -> usize {
    batch.columns().iter().map(array_bytes).sum()
}

pub(super) fn array_bytes(array: &ArrayRef) -> usize {
    // Arrow counts all elements of the list from which a slice was taken.
    let Some(list) = array.as_list_opt::<i32>() else { return array.to_data().get_slice_memory_size().unwrap_or(0) };
    let (first, end) = (list.offsets()[0] as usize, list.offsets()[list.len()] as usize);
    size_of::<i32>() * list.len() + array_bytes(&list.values().slice(first, end - first))
}

/// Finds a top-level column by its field ID.
pub fn column(batch: &RecordBatch, id: i32) -> Option<(&ArrayRef, FieldRef)> {
    let schema = batch.schema_ref();
    let at = schema.fields().iter().position(|field| field_id(field) == Some(id))?;
    Some((batch.column(at), Arc::clone(&schema.fields()[at])))
}

/// Converts a batch to the schema `target`. `what` names the source of the rows in errors.
pub fn batch(batch: &RecordBatch, target: &SchemaRef, what: &str) -> Result<RecordBatch> {
    let columns: Vec<ArrayRef> = target
        .fields()
        .iter()
        .map(|field| child(field, batch.schema_ref().fields(), batch.columns(), batch.num_rows(), what))
        .collect::<Result<_>>()?;
    let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
    RecordBatch::try_new_with_options(Arc::clone(target), columns, &options).in_arrow(what)
}

/// Like [`batch`], for the rows of a data file, which may have a column as a [former field](conversions), and otherwise
/// have its [default](defaults).
pub fn stored_batch(
    rows: &RecordBatch,
    target: &SchemaRef,
    metadata: &TableMetadata,
    what: &str,
) -> Result<RecordBatch> {
    let convert = |field: &FieldRef| {
        let missing = field_id(field).filter(|id| column(rows, *id).is_none());
        let former = missing.and_then(|id| conversions::stored_id(metadata, id, |id| column(rows, id).is_some()));
        if let Some((values, from)) = former.and_then(|id| column(rows, id)) {
            return stored_array(values, &from, field, metadata, what);
        }
        match missing.and_then(|id| defaults::of(metadata, conversions::file_schema(metadata).field_by_id(id)?)) {
            Some(value) => repeat(&value, field.data_type(), rows.num_rows()).in_arrow(what),
            None => child(field, rows.schema_ref().fields(), rows.columns(), rows.num_rows(), what),
        }
    };
    let columns = target.fields().iter().map(convert).collect::<Result<_>>()?;
    RecordBatch::try_new(Arc::clone(target), columns).in_arrow(what)
}

/// Like [`array`], for a column of a data file, which may be a former field of `to`.
pub fn stored_array(
    values: &ArrayRef,
    from: &Field,
    to: &Field,
    metadata: &TableMetadata,
    what: &str,
) -> Result<ArrayRef> {
    let ids = field_id(to).zip(field_id(from));
    match ids.map(|(id, stored)| conversions::steps(metadata, id, stored)).filter(|steps| !steps.is_empty()) {
        Some(steps) => converted::forward(values, &steps, to.data_type()).in_arrow(what),
        None => array(values, from, to, what),
    }
}

/// Returns the parts of the default of a list or a struct in preorder, or `None` if the field is neither or has no valid
/// default. A list or a struct that is not NULL has the number of its parts.
pub fn nested_default(metadata: &TableMetadata, field: &NestedField) -> Option<Vec<Option<PrimitiveLiteral>>> {
    let value = defaults::of(metadata, field).filter(|_| field.field_type.is_nested())?;
    let (values, mut parts) = (repeat(&value, &type_to_arrow_type(&field.field_type).ok()?, 1).ok()?, Vec::new());
    push_parts(&values, &field.field_type, &mut parts).map(|()| parts)
}

/// The array has one value. Iceberg's library converts only the primitive ones, because it would make a NULL list empty.
fn push_parts(value: &ArrayRef, kind: &Type, parts: &mut Vec<Option<PrimitiveLiteral>>) -> Option<()> {
    let children: Vec<(ArrayRef, &Type)> = match kind {
        Type::List(list) if value.is_valid(0) => {
            let elements = value.as_list_opt::<i32>()?.value(0);
            (0..elements.len()).map(|at| (elements.slice(at, 1), &*list.element_field.field_type)).collect()
        }
        Type::Struct(members) if value.is_valid(0) => {
            let kinds = members.fields().iter().map(|member| &*member.field_type);
            value.as_struct_opt()?.columns().iter().cloned().zip(kinds).collect()
        }
        _ if value.is_null(0) => {
            parts.push(None);
            return Some(());
        }
        _ => {
            parts.push(arrow_primitive_to_literal(value, kind).ok()?.pop()??.as_primitive_literal());
            return Some(());
        }
    };
    parts.push(Some(PrimitiveLiteral::Long(children.len() as i64)));
    children.iter().try_for_each(|(child, kind)| push_parts(child, kind, parts))
}

pub fn repeat(value: &PrimitiveLiteral, kind: &DataType, rows: usize) -> Result<ArrayRef, arrow_schema::ArrowError> {
    use PrimitiveLiteral as L;
    let array: ArrayRef = match value {
        L::String(text) if matches!(kind, DataType::List(_) | DataType::Struct(_)) => {
            return crate::nested::from_text(&StringArray::from_iter_values(vec![text; rows]), kind);
        }
        L::Boolean(value) => Arc::new(BooleanArray::from(vec![*value; rows])),
        L::Int(value) => Arc::new(Int32Array::from_value(*value, rows)),
        L::Long(value) => Arc::new(Int64Array::from_value(*value, rows)),
        L::Float(value) => Arc::new(Float32Array::from_value(value.0, rows)),
        L::Double(value) => Arc::new(Float64Array::from_value(value.0, rows)),
        L::Int128(value) => Arc::new(Decimal128Array::from_value(*value, rows).with_data_type(kind.clone())),
        L::String(value) => Arc::new(StringArray::from_iter_values(vec![value; rows])),
        L::Binary(value) => Arc::new(LargeBinaryArray::from_iter_values(vec![value; rows])),
        L::UInt128(value) => Arc::new(LargeBinaryArray::from_iter_values(vec![value.to_be_bytes(); rows])),
        L::AboveMax | L::BelowMin => new_null_array(kind, rows),
    };
    arrow_cast::cast(&array, kind)
}

/// Converts the member of a struct that corresponds to `to`. A column that the source lacks is NULL.
fn child(to: &Field, from: &Fields, columns: &[ArrayRef], rows: usize, what: &str) -> Result<ArrayRef> {
    let matches = |field: &FieldRef| match field_id(field) {
        None => field.name() == to.name(),
        id => id == field_id(to),
    };
    match from.iter().position(matches) {
        Some(at) => array(&columns[at], &from[at], to, what),
        None if to.is_nullable() => Ok(new_null_array(to.data_type(), rows)),
        None => Err(LakeError::Refused(format!("{what} lacks the required column \"{}\"", to.name()))),
    }
}

pub fn array(from: &ArrayRef, from_field: &Field, to: &Field, what: &str) -> Result<ArrayRef> {
    if from.data_type() == to.data_type() {
        return Ok(Arc::clone(from));
    }
    match (from.data_type(), to.data_type()) {
        (DataType::Struct(from_fields), DataType::Struct(to_fields)) => {
            let from = from.as_struct();
            let columns = to_fields
                .iter()
                .map(|field| child(field, from_fields, from.columns(), from.len(), what))
                .collect::<Result<Vec<_>>>()?;
            let made = StructArray::try_new_with_length(to_fields.clone(), columns, from.nulls().cloned(), from.len());
            Ok(Arc::new(made.in_arrow(what)?))
        }
        (DataType::List(from_item), DataType::List(to_item)) => {
            let from = from.as_list::<i32>();
            let values = array(from.values(), from_item, to_item, what)?;
            let made = ListArray::try_new(Arc::clone(to_item), from.offsets().clone(), values, from.nulls().cloned());
            Ok(Arc::new(made.in_arrow(what)?))
        }
        (DataType::Map(_, _), DataType::Map(to_entries, sorted)) => map(from, to_entries, *sorted, what),
        (DataType::LargeList(item) | DataType::FixedSizeList(item, _), DataType::List(_)) => {
            array(&cast(from, &DataType::List(Arc::clone(item)), what)?, from_field, to, what)
        }
        (DataType::Dictionary(_, values), _) => array(&cast(from, values, what)?, from_field, to, what),
        (DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View, DataType::FixedSizeBinary(16)) => {
            parse_uuids(&cast(from, &DataType::Utf8, what)?, what)
        }
        (DataType::Utf8, DataType::List(_) | DataType::Struct(_)) => {
            crate::nested::from_text(from.as_string(), to.data_type()).in_arrow(&format!("column \"{}\"", to.name()))
        }
        (DataType::Null, to) => Ok(new_null_array(to, from.len())),
        // Only the label differs. A cast would go through a calendar, which has no infinite timestamps.
        (DataType::Timestamp(unit, _), DataType::Timestamp(to_unit, _)) if unit == to_unit => {
            let relabelled = from.to_data().into_builder().data_type(to.data_type().clone()).build();
            Ok(arrow_array::make_array(relabelled.in_arrow(what)?))
        }
        // The source is a former field.
        (DataType::Decimal32(..) | DataType::Decimal64(..) | DataType::Decimal128(..), DataType::Utf8) => {
            cast(from, &DataType::Utf8, what)
        }
        (a, b) if is_promotion(a, b) => cast(from, b, what),
        (a, b) => Err(LakeError::Refused(format!(
            "cannot convert column \"{}\" of {what} from {a} to {b}",
            from_field.name()
        ))),
    }
}

/// Fails on a value that does not fit, which Arrow would by default turn into NULL.
fn cast(from: &ArrayRef, to: &DataType, what: &str) -> Result<ArrayRef> {
    arrow_cast::cast_with_options(from, to, &CastOptions { safe: false, ..CastOptions::default() }).in_arrow(what)
}

fn parse_uuids(column: &ArrayRef, what: &str) -> Result<ArrayRef> {
    let mut bytes = Vec::with_capacity(column.len() * 16);
    for text in column.as_string::<i32>() {
        let uuid = text.map(uuid::Uuid::parse_str).transpose();
        let uuid = uuid.map_err(|error| LakeError::Refused(format!("invalid UUID in {what}: {error}")))?;
        bytes.extend_from_slice(uuid.unwrap_or_default().as_bytes());
    }
    Ok(Arc::new(FixedSizeBinaryArray::try_new(16, bytes.into(), column.nulls().cloned()).in_arrow(what)?))
}

/// Keys and values are matched by position, because writers name them differently.
fn map(from: &ArrayRef, to_entries: &FieldRef, sorted: bool, what: &str) -> Result<ArrayRef> {
    let from = from.as_map();
    let (DataType::Struct(to_fields), DataType::Struct(from_fields)) =
        (to_entries.data_type(), from.entries().data_type())
    else {
        return Err(LakeError::Refused(format!("{what} has a map without entries")));
    };
    let columns = (0..2)
        .map(|at| array(from.entries().column(at), &from_fields[at], &to_fields[at], what))
        .collect::<Result<Vec<_>>>()?;
    let entries = StructArray::try_new(to_fields.clone(), columns, None).in_arrow(what)?;
    let made =
        MapArray::try_new(Arc::clone(to_entries), from.offsets().clone(), entries, from.nulls().cloned(), sorted);
    Ok(Arc::new(made.in_arrow(what)?))
}

/// Whether a cast is a type promotion (Spec, "Schema Evolution") or only changes the representation in Arrow.
fn is_promotion(from: &DataType, to: &DataType) -> bool {
    use DataType::*;
    match (from, to) {
        (Int8 | Int16 | UInt8 | UInt16, Int32 | Int64) | (Int32 | UInt32, Int64) | (Float32, Float64) => true,
        (Utf8 | LargeUtf8 | Utf8View, Utf8 | LargeUtf8) => true,
        (Binary | LargeBinary | BinaryView, LargeBinary | FixedSizeBinary(_)) => true,
        (Decimal32(p, s) | Decimal64(p, s) | Decimal128(p, s), Decimal128(q, t)) => p <= q && s == t,
        (Timestamp(unit, _), Timestamp(TimeUnit::Microsecond, _)) => *unit != TimeUnit::Second,
        (Time32(TimeUnit::Millisecond), Time64(TimeUnit::Microsecond)) => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use arrow_schema::Schema;

    use super::*;

    fn field(name: &str, kind: DataType, id: i32) -> Field {
        let metadata = HashMap::from([(PARQUET_FIELD_ID_META_KEY.to_owned(), id.to_string())]);
        Field::new(name, kind, true).with_metadata(metadata)
    }

    #[test]
    fn columns_are_renamed_widened_added_and_dropped_by_id() {
        let old = Schema::new(vec![field("a", DataType::Int32, 1), field("gone", DataType::Int32, 2)]);
        let columns: Vec<ArrayRef> =
            vec![Arc::new(Int32Array::from(vec![1, 2])), Arc::new(Int32Array::from(vec![3, 4]))];
        let source = RecordBatch::try_new(Arc::new(old), columns).unwrap();
        let new = Arc::new(Schema::new(vec![field("new", DataType::Utf8, 3), field("b", DataType::Int64, 1)]));
        let out = batch(&source, &new, "f").unwrap();
        assert_eq!(out.column(0).null_count(), 2);
        assert_eq!(out.column(1).as_ref(), &Int64Array::from(vec![1, 2]) as &dyn Array);
        let narrow = Arc::new(Schema::new(vec![field("a", DataType::Utf8, 1)]));
        assert!(batch(&source, &narrow, "f").unwrap_err().to_string().contains("\"a\""));
    }
}
