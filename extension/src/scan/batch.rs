//! Converts the engine's Arrow batches to datums and tuples.

use arrow_array::RecordBatch;
use coldfront_core::types::ColumnType;
use pgrx::pg_sys::{self, Datum};

use super::output::Output;
use crate::{
    convert::read::{self, Column},
    engine::rowid,
    error::{Error, Result},
    pg::handles::Slot,
};

/// A batch of rows, stored as columns of datums.
pub struct Batch {
    pub rows: usize,
    pub next: usize,
    columns: Vec<(usize, Column)>,
    /// The ID of each row, if the plan requested row IDs.
    row_ids: Vec<u64>,
}

impl Batch {
    /// Returns one row with zero in the given attributes and NULL in the others.
    pub fn empty_aggregate(zeros: &[i16]) -> Self {
        let zero = |attribute: &i16| (*attribute as usize - 1, Column::of(Datum::from(0_i64)));
        Self { rows: 1, next: 0, columns: zeros.iter().map(zero).collect(), row_ids: Vec::new() }
    }

    /// Returns the memory that the columns use.
    pub fn bytes(&self) -> usize {
        self.columns.iter().map(|(_, column)| column.bytes()).sum()
    }

    /// Returns a value, or `None` for NULL.
    pub fn value(&self, column: usize, row: usize) -> Option<Datum> {
        self.columns[column].1.get(row)
    }

    /// Returns the ID of a row, if the plan requested row IDs.
    pub fn id(&self, row: usize) -> Option<u64> {
        self.row_ids.get(row).copied()
    }

    /// Removes the first `count` columns and returns them as a separate batch.
    pub fn take_columns(&mut self, count: usize) -> Self {
        Self { rows: self.rows, next: 0, columns: self.columns.drain(..count).collect(), row_ids: Vec::new() }
    }

    /// Copies a row into the arrays of a tuple. Attributes that the batch lacks become NULL.
    pub fn fill(&self, row: usize, values: &mut [Datum], nulls: &mut [bool]) {
        nulls.fill(true);
        for (attribute, column) in &self.columns {
            values[*attribute] = column.datums[row];
            nulls[*attribute] = column.nulls.get(row).copied().unwrap_or(false);
        }
    }
}

/// Stores a row of the batch as a virtual tuple.
///
/// # Safety
/// The slot's descriptor has all attributes that the batch fills.
pub unsafe fn store(batch: &Batch, row: usize, slot: Slot<'_>) {
    // SAFETY: both arrays of the slot have one entry for each attribute of its descriptor.
    unsafe {
        let natts = slot.descriptor().count();
        let values = std::slice::from_raw_parts_mut(slot.read(|slot| slot.tts_values), natts);
        let nulls = std::slice::from_raw_parts_mut(slot.read(|slot| slot.tts_isnull), natts);
        batch.fill(row, values, nulls);
        pg_sys::ExecStoreVirtualTuple(slot.as_ptr());
        if let Some(id) = batch.id(row) {
            slot.set_tid(rowid::to_item_pointer(id));
        }
    }
}

/// Turns a batch into columns of datums.
pub fn convert(outputs: &[Output], with_row_ids: bool, batch: &RecordBatch) -> Result<Batch> {
    let mut source = batch.columns().iter();
    let mut missing =
        || source.next().ok_or_else(|| Error::EngineLost { cause: "The engine sent too few columns.".into() });
    let mut columns = Vec::with_capacity(outputs.len());
    for output in outputs {
        match output {
            Output::Column { attribute, ty, typmod, name } => {
                columns.push((*attribute as usize - 1, read::column(missing()?, *ty, *typmod, name)?));
            }
            Output::Average { attribute, scale, name } => {
                let sums = read::column(missing()?, ColumnType::Numeric { precision: 38, scale: *scale }, -1, name)?;
                let counts = read::column(missing()?, ColumnType::Int8, -1, name)?;
                // SAFETY: the columns have just been read with these types.
                columns.push((*attribute as usize - 1, unsafe { read::averages(sums, &counts) }));
            }
        }
    }
    let row_ids = if with_row_ids { rowid::of_batch(missing()?, missing()?)? } else { Vec::new() };
    Ok(Batch { rows: batch.num_rows(), next: 0, columns, row_ids })
}
