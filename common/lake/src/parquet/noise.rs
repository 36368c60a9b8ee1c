//! Finds the floating-point columns that use all of their digits. Zstandard saves about 6% on them and doubles the time
//! of a scan, whereas Snappy just copies what it cannot compress.

use arrow_array::cast::AsArray;
use arrow_array::types::{Float32Type, Float64Type};
use arrow_array::{ArrayRef, RecordBatch};
use arrow_schema::DataType;

const SAMPLE_BYTES: usize = 32 * 1024;
const SAVING_MIN_PERCENT: usize = 15;

/// Decides for a top-level column of numbers or vectors by compressing its first values.
pub fn is_noise(sample: &[RecordBatch], column: usize) -> bool {
    let mut bytes = Vec::new();
    sample.iter().for_each(|batch| add_floats(batch.column(column), &mut bytes));
    let saves_little = |packed: Vec<u8>| 100 * packed.len() > (100 - SAVING_MIN_PERCENT) * bytes.len();
    !bytes.is_empty() && zstd::bulk::compress(&bytes, 1).is_ok_and(saves_little)
}

fn add_floats(array: &ArrayRef, bytes: &mut Vec<u8>) {
    let room = SAMPLE_BYTES - bytes.len();
    match array.data_type() {
        DataType::Float32 => {
            bytes.extend(array.as_primitive::<Float32Type>().iter().flatten().flat_map(f32::to_le_bytes).take(room))
        }
        DataType::Float64 => {
            bytes.extend(array.as_primitive::<Float64Type>().iter().flatten().flat_map(f64::to_le_bytes).take(room))
        }
        DataType::List(_) => add_floats(array.as_list::<i32>().values(), bytes),
        _ => {}
    }
}
