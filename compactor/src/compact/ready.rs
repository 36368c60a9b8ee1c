//! Keeps a rewritten bin up to date with the changes that were committed while it was rewritten.
//!
//! Rows that have left the input files since planning are deleted from the new files in the commit that adds them. A
//! table whose rows change all the time can therefore be compacted.

use std::collections::HashSet;
use std::sync::Arc;

use coldfront_lake::deletes::positions;
use coldfront_lake::read::Reader;
use coldfront_lake::view::File;
use coldfront_lake::write::DeletedRows;
use iceberg::spec::DataFile;
use roaring::RoaringTreemap;

use super::State;
use super::origins::{Origins, origin};
use super::plan::Bin;
use crate::error::Result;

/// Rewritten files that are not part of the table yet.
pub struct Ready {
    pub bin: Bin,
    pub files: Vec<DataFile>,
    /// The sequence number of the snapshot that was planned from.
    pub sequence: i64,
    origins: Origins,
    /// The origins of the rows that were deleted after planning.
    deleted: RoaringTreemap,
    /// The inputs that have left the table with all their rows, by index.
    removed: HashSet<usize>,
}

impl Ready {
    pub fn new(bin: Bin, files: Vec<DataFile>, origins: Origins, sequence: i64) -> Self {
        Self { bin, files, sequence, origins, deleted: RoaringTreemap::new(), removed: HashSet::new() }
    }

    /// Returns the paths of the inputs that are still part of the table.
    pub fn replaces(&self) -> impl Iterator<Item = &str> {
        let inputs = self.bin.inputs.iter().enumerate();
        inputs.filter(|(index, _)| !self.removed.contains(index)).map(|(_, input)| input.file.path.as_str())
    }

    /// Notes the deletes of a later state, whose data files are `live`. Returns false if the bin has to be planned again,
    /// because rows have come back, as after a rollback, or because most of them are gone.
    pub async fn catch_up(&mut self, reader: &Reader, state: &State, live: &HashSet<&str>) -> Result<bool> {
        let (mut unread, mut changed) = (Vec::new(), Vec::new());
        for (index, input) in self.bin.inputs.iter_mut().enumerate() {
            if !live.contains(input.file.path.as_str()) {
                self.deleted.insert_range(origin(index, 0)..origin(index, input.file.records));
                self.removed.insert(index);
                continue;
            }
            let now = state.deletes.applied_to(&input.file);
            // A later equality delete has a higher sequence number than the new files, so it applies to them too.
            let keeps_deletes = not_in(&input.deletes.positions, &now.positions).is_empty()
                && not_in(&input.deletes.equality, &now.equality).is_empty()
                && not_in(&now.equality, &input.deletes.equality).iter().all(|file| file.sequence > self.sequence);
            if !keeps_deletes || self.removed.contains(&index) {
                return Ok(false);
            }
            let later = not_in(&now.positions, &input.deletes.positions);
            if !later.is_empty() {
                changed.push((index, Arc::clone(&input.file)));
            }
            unread.extend(later);
            input.deletes.positions = now.positions;
        }
        let urls = unread.iter().map(|file| file.path.as_str()).collect();
        let deleted =
            positions::read_all(reader, urls, changed.iter().map(|(_, file)| file.path.as_str()).collect()).await?;
        for (index, file) in changed {
            let rows = deleted.get(&file.path).into_iter().flatten().take_while(|row| *row < file.records);
            self.deleted.extend(rows.map(|row| origin(index, row)));
        }
        Ok(self.deleted.len() <= self.bin.records() / 2)
    }

    /// Returns the rows of the new files that were deleted after planning.
    pub fn deleted_rows(&self) -> Vec<DeletedRows> {
        if self.deleted.is_empty() {
            return Vec::new();
        }
        let file_rows: Vec<u64> = self.files.iter().map(DataFile::record_count).collect();
        let files = self.files.iter().zip(self.origins.locate(&self.deleted, &file_rows));
        let rows = files.map(|(file, positions)| DeletedRows {
            path: file.file_path().to_owned(),
            partition: (*self.bin.partition).clone(),
            positions,
        });
        rows.collect()
    }
}

fn not_in(files: &[Arc<File>], others: &[Arc<File>]) -> Vec<Arc<File>> {
    let others: HashSet<&str> = others.iter().map(|file| file.path.as_str()).collect();
    files.iter().filter(|file| !others.contains(file.path.as_str())).cloned().collect()
}
