//! Collects file names and row positions into one bitmap for each file.

use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{Array, RecordBatch};
use coldfront_core::frame::Failure;
use coldfront_lake::deletes::positions::Positions;
use roaring::{RoaringBitmap, RoaringTreemap};

use crate::error;
use crate::input::SessionInputs;

/// Adds the rows that the first two columns of a complete input identify.
pub fn add_input(rows: &mut Positions, inputs: &SessionInputs, number: u64) -> Result<(), Failure> {
    let mut reader = inputs.complete(number)?;
    while let Some(batch) = reader.next_batch()? {
        add_batch(rows, &batch)?;
    }
    Ok(())
}

/// Adds the rows that the first two columns of a batch identify.
pub fn add_batch(rows: &mut Positions, batch: &RecordBatch) -> Result<(), Failure> {
    let column = |index: usize| batch.columns().get(index).filter(|column| column.null_count() == 0);
    let with_bitmaps = || Some((column(0)?.as_string_opt::<i32>()?, column(1)?.as_binary_opt::<i32>()?));
    if let Some((files, bitmaps)) = with_bitmaps() {
        for (file, bytes) in files.iter().flatten().zip(bitmaps.iter().flatten()) {
            let bitmap = RoaringBitmap::deserialize_from(bytes).map_err(|cause| error::protocol(cause.to_string()))?;
            *rows.entry(file.to_owned()).or_default() |= RoaringTreemap::from_bitmaps([(0, bitmap)]);
        }
        return Ok(());
    }
    let typed = || Some((column(0)?.as_string_opt::<i32>()?, column(1)?.as_primitive_opt::<Int64Type>()?));
    let (files, positions) = typed().ok_or_else(|| error::protocol("row IDs must be file names and positions"))?;
    let mut start = 0;
    while start < files.len() {
        let file = files.value(start);
        let end = (start..files.len()).find(|row| files.value(*row) != file).unwrap_or(files.len());
        rows.entry(file.to_owned()).or_default().extend(positions.values()[start..end].iter().map(|row| *row as u64));
        start = end;
    }
    Ok(())
}
