//! Decodes a column chunk of one of our own files for the cache. DuckDB's reader must find the same values in it.

use std::sync::Arc;

use arrow_array::builder::StringBuilder;
use arrow_array::cast::AsArray;
use arrow_array::types::{Decimal128Type, Float32Type, Float64Type, Int32Type, Int64Type};
use arrow_array::{Array, ArrayRef};
use arrow_schema::{ArrowError, DataType, Schema, TimeUnit::Microsecond};
use coldfront_lake::parquet::source::Extent;
use iceberg::spec::PrimitiveType;
use parquet::arrow::ProjectionMask;
use parquet::arrow::arrow_reader::{ArrowReaderMetadata, ArrowReaderOptions, ParquetRecordBatchReaderBuilder};

use crate::duckdb::decoded::{Column, RUN_ROWS};
use crate::duckdb::table_scan::Scalar;
use crate::duckdb::write_excerpt;

/// Returns the bytes of a value in DuckDB's vectors, or `None` if such columns are not cached.
pub fn width(kind: &PrimitiveType) -> Option<usize> {
    use PrimitiveType as P;
    Some(match kind {
        P::Boolean => 1,
        P::Decimal { precision: ..=4, .. } => 2,
        P::Int | P::Float | P::Date | P::Decimal { precision: ..=9, .. } => 4,
        P::Long | P::Double | P::Time | P::Timestamp | P::Timestamptz | P::Decimal { precision: ..=18, .. } => 8,
        P::Decimal { .. } | P::Uuid | P::String | P::Binary => 16,
        P::TimestampNs | P::TimestamptzNs | P::Fixed(_) => return None,
    })
}

/// Whether [`decode`] gives a column of the type `kind` from one that a file has as `stored`.
pub fn is_decodable(stored: &DataType, kind: &PrimitiveType) -> bool {
    use {DataType as D, PrimitiveType as P};
    match (stored, kind) {
        (D::Decimal128(digits, places), P::Decimal { precision, scale }) => {
            u32::from(*digits) <= *precision && u32::try_from(*places) == Ok(*scale)
        }
        (D::Boolean, P::Boolean)
        | (D::Int32, P::Int | P::Long)
        | (D::Int64, P::Long)
        | (D::Float32, P::Float | P::Double)
        | (D::Float64, P::Double)
        | (D::Date32, P::Date)
        | (D::Time64(Microsecond), P::Time)
        | (D::Timestamp(Microsecond, None), P::Timestamp)
        | (D::Timestamp(Microsecond, Some(_)), P::Timestamptz)
        | (D::FixedSizeBinary(16), P::Uuid)
        | (D::Utf8, P::String)
        | (D::Binary, P::Binary) => true,
        _ => false,
    }
}

/// With `members`, the column has the excerpts of its JSON objects.
pub fn decode(
    (metadata, chunk): (&ArrowReaderMetadata, Extent),
    (group, leaf): (usize, usize),
    kind: &PrimitiveType,
    members: Option<&[String]>,
) -> Result<Column, ArrowError> {
    let rows = metadata.metadata().row_group(group).num_rows() as usize;
    let has_keys = members.is_none()
        && matches!(kind, PrimitiveType::String | PrimitiveType::Binary)
        && metadata.metadata().row_group(group).column(leaf).dictionary_page_offset().is_some();
    let metadata = if has_keys { with_keys(metadata, leaf)? } else { metadata.clone() };
    let batches = ParquetRecordBatchReaderBuilder::new_with_metadata(chunk, metadata.clone())
        .with_row_groups(vec![group])
        .with_projection(ProjectionMask::leaves(metadata.parquet_schema(), [leaf]))
        .with_batch_size(if members.is_some() { RUN_ROWS } else { rows })
        .build()?;
    let mut arrays = batches.map(|batch| batch.map(|batch| batch.column(0).clone()));
    let array = match members {
        Some(keys) => Some(excerpts(arrays, keys)?),
        None => arrays.next().transpose()?,
    };
    let incomplete = || ArrowError::ParquetError("a column chunk does not have the rows of its row group".into());
    convert(&array.filter(|array| array.len() == rows).ok_or_else(incomplete)?, kind)
}

/// Has the reader return a column as the keys of its dictionary, which saves copying and hashing each value.
fn with_keys(metadata: &ArrowReaderMetadata, leaf: usize) -> Result<ArrowReaderMetadata, ArrowError> {
    let (mut fields, root) = (metadata.schema().fields().to_vec(), metadata.parquet_schema().get_column_root_idx(leaf));
    let keyed = DataType::Dictionary(DataType::Int32.into(), fields[root].data_type().clone().into());
    Arc::make_mut(&mut fields[root]).set_data_type(keyed);
    let options = ArrowReaderOptions::new().with_schema(Schema::new(fields).into());
    Ok(ArrowReaderMetadata::try_new(metadata.metadata().clone(), options)?)
}

fn excerpts(
    arrays: impl Iterator<Item = Result<ArrayRef, ArrowError>>,
    keys: &[String],
) -> Result<ArrayRef, ArrowError> {
    let (mut all, mut excerpt) = (StringBuilder::new(), String::new());
    for array in arrays {
        for document in array?.as_string::<i32>() {
            document.into_iter().for_each(|document| write_excerpt(document, keys, &mut excerpt));
            all.append_option(document.map(|_| &excerpt));
        }
    }
    Ok(Arc::new(all.finish()))
}

fn convert(array: &ArrayRef, kind: &PrimitiveType) -> Result<Column, ArrowError> {
    use PrimitiveType as P;
    let (rows, width, nulls) = (array.len(), width(kind).unwrap_or_default(), array.nulls());
    let is_valid = |row: usize| nulls.is_none_or(|nulls| nulls.is_valid(row));
    // Dates and times are cast to their numbers, and promotions to their wider types.
    let cast = |to: DataType| arrow_cast::cast(array, &to);
    Ok(match kind {
        P::Boolean => {
            Column::of_integers(rows, width, |row| is_valid(row).then(|| array.as_boolean().value(row).into()))
        }
        P::Int | P::Date => {
            let values = cast(DataType::Int32)?.as_primitive::<Int32Type>().values().clone();
            Column::of_integers(rows, width, |row| is_valid(row).then(|| values[row].into()))
        }
        P::Float => {
            let values = array.as_primitive::<Float32Type>().values();
            Column::of_bits(rows, width, |row| is_valid(row).then(|| values[row].to_bits()))
        }
        P::Double => {
            let values = cast(DataType::Float64)?.as_primitive::<Float64Type>().values().clone();
            Column::of_bits(rows, width, |row| is_valid(row).then(|| values[row].to_bits()))
        }
        P::Decimal { .. } => match array.as_primitive::<Decimal128Type>().values() {
            values if width > size_of::<i64>() => {
                Column::of_bits(rows, width, |row| is_valid(row).then(|| values[row]))
            }
            values => Column::of_integers(rows, width, |row| is_valid(row).then(|| values[row] as i64)),
        },
        P::Uuid => {
            let (values, _) = array.as_fixed_size_binary().value_data().as_chunks();
            Column::of_bits(rows, width, |row| {
                is_valid(row).then(|| Scalar::uuid_integer(u128::from_be_bytes(values[row])))
            })
        }
        P::String | P::Binary if let Some(keyed) = array.as_dictionary_opt::<Int32Type>() => {
            let (keys, entries) = (keyed.keys().values(), arrow_cast::cast(keyed.values(), &DataType::Binary)?);
            let entries = entries.as_binary::<i32>();
            Column::of_keys(
                (rows, |row| is_valid(row).then(|| keys[row] as usize)),
                (entries.len(), |at| entries.value(at)),
            )
        }
        P::String | P::Binary => {
            let values = cast(DataType::Binary)?.as_binary::<i32>().clone();
            Column::of_strings(rows, |row| is_valid(row).then(|| values.value(row)))
        }
        _ => {
            let values = cast(DataType::Int64)?.as_primitive::<Int64Type>().values().clone();
            Column::of_integers(rows, width, |row| is_valid(row).then(|| values[row]))
        }
    })
}
