//! Sets of row IDs, stored as one bitmap for each data file, so that the rows of a whole file take almost no memory.

use std::collections::BTreeMap;

use arrow_array::{RecordBatch, cast::AsArray};
use coldfront_core::types::ColumnType;
use pgrx::{IntoDatum, pg_sys};
use roaring::RoaringBitmap;

use super::{
    row_batches::RowBatches,
    rowid::{self, POSITION_BITS},
};
use crate::{
    convert::target::Target,
    error::{Error, Result},
};

/// The key is the ID of a file's first row. No bitmap is empty.
#[derive(Clone, Default)]
pub struct RowSet(BTreeMap<u64, RoaringBitmap>);

/// Splits a row ID into the ID of its file's first row and its position.
pub fn split(id: u64) -> (u64, u32) {
    let position = id & ((1 << POSITION_BITS) - 1);
    (id - position, position as u32)
}

impl RowSet {
    /// Returns false if the set already has the row.
    pub fn insert(&mut self, id: u64) -> bool {
        let (file, position) = split(id);
        self.0.entry(file).or_default().insert(position)
    }

    pub fn contains(&self, id: u64) -> bool {
        let (file, position) = split(id);
        self.0.get(&file).is_some_and(|rows| rows.contains(position))
    }

    pub fn len(&self) -> u64 {
        self.0.values().map(RoaringBitmap::len).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the ID of the first row of each file.
    pub fn files(&self) -> impl Iterator<Item = u64> {
        self.0.keys().copied()
    }

    /// Returns the ID of each file's first row, and the number of its rows in the set.
    pub fn counts(&self) -> impl Iterator<Item = (u64, u64)> {
        self.0.iter().map(|(file, rows)| (*file, rows.len()))
    }

    /// Returns the IDs of each file's first row, and of its last row in the set.
    pub fn extents(&self) -> impl Iterator<Item = (u64, u64)> {
        self.0.iter().map(|(file, rows)| (*file, file + u64::from(rows.max().unwrap_or(0))))
    }

    /// Returns the ID of each file's first row, and the positions of its rows.
    pub fn bitmaps(&self) -> impl Iterator<Item = (u64, &RoaringBitmap)> {
        self.0.iter().map(|(file, rows)| (*file, rows))
    }

    /// Sets the positions of a file, which must not be empty.
    pub fn insert_file(&mut self, file: u64, positions: RoaringBitmap) {
        self.0.insert(file, positions);
    }

    /// Removes the chosen files, and returns them.
    pub fn split_off(&mut self, is_chosen: impl Fn(u64, &RoaringBitmap) -> bool) -> Self {
        Self(self.0.extract_if(.., |file, rows| is_chosen(*file, rows)).collect())
    }

    pub fn into_ids(self) -> impl Iterator<Item = u64> {
        self.0.into_iter().flat_map(|(file, rows)| rows.into_iter().map(move |position| file + u64::from(position)))
    }

    pub fn add_all(&mut self, other: &Self) {
        other.0.iter().for_each(|(file, rows)| *self.0.entry(*file).or_default() |= rows);
    }

    /// `is_kept` gets the ID of the first row of each file.
    pub fn retain_files(&mut self, is_kept: impl Fn(u64) -> bool) {
        self.0.retain(|file, _| is_kept(*file));
    }

    pub fn remove_all(&mut self, other: &Self) {
        self.0.retain(|file, rows| {
            other.0.get(file).into_iter().for_each(|removed| *rows -= removed);
            !rows.is_empty()
        });
    }

    /// Adds a batch of file names and serialized bitmaps.
    pub fn add_batch(&mut self, batch: &RecordBatch) -> Result<()> {
        let (names, bitmaps) = (batch.column(0).as_string::<i32>(), batch.column(1).as_binary::<i32>());
        for (name, bytes) in names.iter().flatten().zip(bitmaps.iter().flatten()) {
            let invalid = |error| Error::EngineLost { cause: format!("The engine sent an invalid bitmap: {error}.") };
            let rows = RoaringBitmap::deserialize_from(bytes).map_err(invalid)?;
            if let Some(last) = rows.max() {
                self.0.insert(split(rowid::of_file(name, last.into())?).0, rows);
            }
        }
        Ok(())
    }

    /// Sends the set as an input of file names and serialized bitmaps. Returns `None` if it is empty.
    pub fn send(&self) -> Result<Option<u64>> {
        if self.is_empty() {
            return Ok(None);
        }
        let target = |attribute, ty, name: &str| Target::new(attribute, ty, name.into());
        let targets = vec![target(0, ColumnType::Text, "filename"), target(1, ColumnType::Bytea, "positions")];
        let mut input = RowBatches::new(targets, false);
        for (file, rows) in &self.0 {
            let mut bytes = Vec::new();
            rows.serialize_into(&mut bytes).expect("writing to memory cannot fail");
            let values = [rowid::resolve(*file, |name, _| name.into_datum()), bytes.into_datum()];
            // SAFETY: the values are a newly allocated text and bytea, which the input copies.
            unsafe {
                input.add_values(|attribute| values[attribute as usize])?;
                values.into_iter().flatten().for_each(|value| pg_sys::pfree(value.cast_mut_ptr()));
            }
        }
        input.finish()
    }
}
