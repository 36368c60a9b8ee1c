//! Chooses the columns that get a Bloom filter: those that look like keys, unless their bounds already locate a value.
//! A filter costs one to two bytes for each distinct value, and a hash for each row.

use std::collections::HashSet;
use std::hash::Hash;

use arrow_array::cast::AsArray;
use arrow_array::types::{Int32Type, Int64Type};
use arrow_array::{Array, RecordBatch};
use arrow_schema::DataType;
use parquet::basic::{ConvertedType, LogicalType, Type};
use parquet::schema::types::ColumnDescriptor;

/// With this probability, the filter of a full row group fits into 256 KiB.
pub const FALSE_POSITIVE_PROBABILITY: f64 = 0.02;
/// The number of rows at the start of a file that the choice is based on.
pub const SAMPLE_ROWS: usize = 4096;
/// A column with fewer values is likely to have all of them in every row group.
const DISTINCT_MIN: usize = 64;
/// Longer strings, and those with more spaces, are taken to be documents or prose.
const KEY_MAX_BYTES: usize = 128;
const KEY_MAX_SPACES: usize = 1;

/// Whether all readers probe a filter on this column correctly. DuckDB hashes the escaped text of a binary value instead of
/// its bytes, and does not look for -0 when it is asked for 0, so it would skip matching rows.
pub fn is_safe(column: &ColumnDescriptor) -> bool {
    matches!(column.physical_type(), Type::INT32 | Type::INT64)
        || matches!(column.converted_type(), ConvertedType::UTF8 | ConvertedType::DECIMAL)
        || matches!(column.logical_type_ref(), Some(LogicalType::Uuid))
}

/// Decides for a top-level column, in row groups of `group_rows` rows. An indexed column is a key whatever its values
/// look like.
pub fn is_useful(sample: &[RecordBatch], column: usize, group_rows: usize, is_indexed: bool) -> bool {
    let arrays = sample.iter().map(|batch| batch.column(column));
    match sample.first().map(|batch| batch.column(column).data_type()) {
        Some(DataType::Int32) => {
            are_scattered(arrays.flat_map(|a| a.as_primitive::<Int32Type>()).flatten().map(i64::from), group_rows)
        }
        Some(DataType::Int64) => {
            are_scattered(arrays.flat_map(|a| a.as_primitive::<Int64Type>()).flatten(), group_rows)
        }
        Some(DataType::Utf8) if is_indexed => {
            are_distinct(&arrays.flat_map(|a| a.as_string::<i32>()).flatten().take(SAMPLE_ROWS).collect::<Vec<_>>())
        }
        Some(DataType::Utf8) => are_keys(arrays.flat_map(|a| a.as_string::<i32>()).flatten().map(str::as_bytes)),
        Some(DataType::FixedSizeBinary(_)) => are_keys(arrays.flat_map(|a| a.as_fixed_size_binary()).flatten()),
        _ => false,
    }
}

/// Whether most integers between the bounds are absent, and the bounds of the row groups are likely to overlap.
fn are_scattered(values: impl Iterator<Item = i64>, group_rows: usize) -> bool {
    let values: Vec<i64> = values.take(SAMPLE_ROWS).collect();
    let range = values.iter().max().zip(values.iter().min()).map_or(0, |(max, min)| max.abs_diff(*min));
    let is_sequence = values.len() == SAMPLE_ROWS && values.is_sorted();
    range >= 2 * group_rows as u64 && !is_sequence && are_distinct(&values)
}

fn are_keys<'a>(values: impl Iterator<Item = &'a [u8]>) -> bool {
    let values: Vec<&[u8]> = values.take(SAMPLE_ROWS).collect();
    let is_key =
        |value: &[u8]| value.len() <= KEY_MAX_BYTES && memchr::memchr_iter(b' ', value).count() <= KEY_MAX_SPACES;
    2 * values.iter().filter(|value| is_key(value)).count() > values.len() && are_distinct(&values)
}

fn are_distinct<T: Eq + Hash>(values: &[T]) -> bool {
    let (mut seen, enough) = (HashSet::new(), (values.len() / 2).clamp(2, DISTINCT_MIN));
    values.iter().any(|value| seen.insert(value) && seen.len() >= enough)
}
