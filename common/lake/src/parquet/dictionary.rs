//! Finds the columns with too many distinct values for a dictionary, such as keys, timestamps and measurements. The
//! Parquet writer would find out by itself, but only after filling a useless dictionary in every row group.

use std::collections::HashSet;

use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, RecordBatch};
use arrow_schema::DataType;
use parquet::basic::Type;
use parquet::schema::types::ColumnDescriptor;

/// The sample is twice as large as the largest dictionary of numbers.
const SAMPLE_ROWS: usize = 131_072;

/// Whether the first rows of column `at` fill a dictionary of `limit` bytes. Always false for nested and boolean columns.
pub fn overflows(rows: &[RecordBatch], at: usize, column: &ColumnDescriptor, limit: usize) -> bool {
    let width = match column.physical_type() {
        Type::BOOLEAN => return false,
        Type::INT32 | Type::FLOAT => 4,
        Type::INT64 | Type::DOUBLE => 8,
        Type::INT96 => 12,
        Type::FIXED_LEN_BYTE_ARRAY => usize::try_from(column.type_length()).unwrap_or(0),
        // Each value is preceded by its length.
        Type::BYTE_ARRAY => 4,
    };
    // Hashing is pointless if all values together would fit.
    let bytes = |batch: &RecordBatch| match column.physical_type() {
        Type::BYTE_ARRAY => batch.column(at).to_data().get_slice_memory_size().unwrap_or(limit),
        _ => batch.num_rows() * width,
    };
    if rows.iter().map(bytes).sum::<usize>() < limit {
        return false;
    }
    let (mut left, mut entries) = (SAMPLE_ROWS, Entries { seen: HashSet::new(), bytes: 0, width, limit });
    for batch in rows {
        let column = batch.column(at);
        let column = column.slice(0, left.min(column.len()));
        left -= column.len();
        if entries.add(&column) {
            return true;
        }
        if left == 0 {
            break;
        }
    }
    false
}

struct Entries {
    seen: HashSet<Vec<u8>>,
    bytes: usize,
    /// The size of an entry, not counting a variable-length value.
    width: usize,
    limit: usize,
}

impl Entries {
    /// Returns true as soon as the dictionary is full.
    fn add(&mut self, column: &ArrayRef) -> bool {
        match column.data_type() {
            DataType::Utf8 => column.as_string::<i32>().iter().flatten().any(|v| self.insert(v.as_bytes(), v.len())),
            DataType::Binary => column.as_binary::<i32>().iter().flatten().any(|v| self.insert(v, v.len())),
            DataType::LargeBinary => column.as_binary::<i64>().iter().flatten().any(|v| self.insert(v, v.len())),
            DataType::FixedSizeBinary(_) => column.as_fixed_size_binary().iter().flatten().any(|v| self.insert(v, 0)),
            ty => match ty.primitive_width() {
                Some(width) => {
                    let data = column.to_data();
                    let Some(values) = data.buffers().first() else { return false };
                    let values = values.as_slice().chunks_exact(width).skip(data.offset()).take(data.len());
                    values.enumerate().any(|(row, value)| column.is_valid(row) && self.insert(value, 0))
                }
                None => false,
            },
        }
    }

    fn insert(&mut self, value: &[u8], length: usize) -> bool {
        if !self.seen.contains(value) {
            self.seen.insert(value.to_vec());
            self.bytes += self.width + length;
        }
        self.bytes >= self.limit
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow_array::{Int64Array, StringArray};
    use arrow_schema::{Field, Schema};
    use parquet::arrow::ArrowSchemaConverter;

    use super::*;

    const LIMIT: usize = 8 * 1024;

    fn overflow(column: ArrayRef) -> bool {
        let schema = Schema::new(vec![Field::new("c", column.data_type().clone(), true)]);
        let parquet = ArrowSchemaConverter::new().convert(&schema).unwrap();
        let batch = RecordBatch::try_new(Arc::new(schema), vec![column]).unwrap();
        // The second batch has an offset into its buffer.
        let half = batch.num_rows() / 2;
        let rows = [batch.slice(0, half), batch.slice(half, batch.num_rows() - half)];
        overflows(&rows, 0, &parquet.column(0), LIMIT)
    }

    #[test]
    fn a_dictionary_is_given_up_when_it_is_full() {
        let numbers = |different: i64| Arc::new(Int64Array::from_iter((0..10_000).map(|i| Some(i % different))));
        assert!(!overflow(numbers(1023)));
        assert!(overflow(numbers(1024)));
        let texts = |different: i32| {
            let texts = (0..10_000).map(|i| Some(format!("{:028}", i % different)));
            Arc::new(StringArray::from_iter(texts))
        };
        assert!(!overflow(texts(255)));
        assert!(overflow(texts(256)));
    }

    #[test]
    fn nulls_are_not_counted() {
        assert!(!overflow(Arc::new(Int64Array::from_iter((0..10_000).map(|i| (i < 1023).then_some(i))))));
        assert!(!overflow(Arc::new(StringArray::from(vec![None::<&str>; 10_000]))));
    }
}
