//! Records where each row of a rewritten bin came from, so that rows deleted meanwhile can be found in the new files.

use std::ops::Range;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::UInt64Type;
use arrow_array::{RecordBatch, UInt64Array};
use arrow_schema::{ArrowError, DataType, Field, Schema};
use roaring::RoaringTreemap;

/// An origin has the index of the input file in its high bits, and the position within that file in these low bits.
const POSITION_BITS: u32 = 48;

pub fn origin(input: usize, position: u64) -> u64 {
    (input as u64) << POSITION_BITS | position
}

/// The origins of the rows in the order in which they were written, as runs of consecutive rows.
#[derive(Default)]
pub struct Origins(Vec<Range<u64>>);

impl Origins {
    pub fn push(&mut self, run: Range<u64>) {
        match self.0.last_mut() {
            Some(last) if last.end == run.start => last.end = run.end,
            _ => self.0.push(run),
        }
    }

    /// Removes the column of [`with_origins`] from a batch that is about to be written, and records its values.
    pub fn take_from(&mut self, batch: &mut RecordBatch) {
        let column = batch.remove_column(batch.num_columns() - 1);
        column.as_primitive::<UInt64Type>().values().iter().for_each(|origin| self.push(*origin..origin + 1));
    }

    pub fn rows(&self) -> u64 {
        self.0.iter().map(|run| run.end - run.start).sum()
    }

    /// Returns the new positions of the rows with these origins, for each of the files that have these numbers of rows.
    pub fn locate(&self, origins: &RoaringTreemap, file_rows: &[u64]) -> Vec<RoaringTreemap> {
        let mut found = vec![RoaringTreemap::new(); file_rows.len()];
        let origins: Vec<u64> = origins.iter().collect();
        let (mut written, mut file, mut file_start) = (0, 0, 0);
        for run in &self.0 {
            let first = origins.partition_point(|origin| *origin < run.start);
            for origin in origins[first..].iter().take_while(|origin| **origin < run.end) {
                let row = written + origin - run.start;
                while row >= file_start + file_rows[file] {
                    file_start += file_rows[file];
                    file += 1;
                }
                found[file].insert(row - file_start);
            }
            written += run.end - run.start;
        }
        found
    }
}

/// Appends a column with the origins of the rows, which follows them through a sort.
pub fn with_origins(batch: &RecordBatch, runs: impl Iterator<Item = Range<u64>>) -> Result<RecordBatch, ArrowError> {
    let (mut fields, mut columns) = (batch.schema_ref().fields().to_vec(), batch.columns().to_vec());
    fields.push(Arc::new(Field::new("origin", DataType::UInt64, false)));
    columns.push(Arc::new(UInt64Array::from_iter_values(runs.flatten())));
    RecordBatch::try_new(Arc::new(Schema::new(fields)), columns)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_found_across_gaps_reordering_and_files() {
        let mut origins = Origins::default();
        for (input, run) in [(1, 5..8), (1, 8..9), (0, 0..2), (0, 4..6), (1, 0..1)] {
            origins.push(origin(input, run.start)..origin(input, run.end));
        }
        assert_eq!((origins.0.len(), origins.rows()), (4, 9));
        let wanted = [(1, 0), (1, 5), (1, 8), (0, 1), (0, 3), (0, 4)].map(|(input, row)| origin(input, row));
        let found = origins.locate(&wanted.into(), &[3, 2, 4]);
        assert_eq!(found, [[0].into(), [0].into(), RoaringTreemap::from([0, 1, 3])]);
    }
}
