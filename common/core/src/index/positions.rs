//! A set of rows in data files. It is to cold rows what a TID bitmap is to a heap.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The engine's name for a data file. It is the same for all indexes, and in all states of the table.
pub type FileId = u128;

/// The ascending positions of the rows in each file. No list is empty.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Positions(BTreeMap<FileId, Vec<u32>>);

impl Positions {
    pub fn len(&self) -> usize {
        self.0.values().map(Vec::len).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn files(&self) -> impl Iterator<Item = (FileId, &[u32])> {
        self.0.iter().map(|(file, positions)| (*file, &positions[..]))
    }

    /// Returns the rows in ascending order.
    pub fn rows(&self) -> impl Iterator<Item = (FileId, u32)> {
        self.files().flat_map(|(file, positions)| positions.iter().map(move |position| (file, *position)))
    }

    /// Adds positions, which may have any order and may repeat.
    pub fn add(&mut self, file: FileId, positions: Vec<u32>) {
        if !positions.is_empty() {
            let all = self.0.entry(file).or_default();
            all.extend(positions);
            // The stable sort merges lists that are sorted already in linear time.
            all.sort();
            all.dedup();
        }
    }

    pub fn add_all(&mut self, other: Self) {
        other.0.into_iter().for_each(|(file, positions)| self.add(file, positions));
    }

    /// Keeps the rows that pass a test, which sees them in ascending order.
    pub fn retain(&mut self, mut is_kept: impl FnMut(FileId, u32) -> bool) {
        self.0.retain(|file, positions| {
            positions.retain(|position| is_kept(*file, *position));
            !positions.is_empty()
        });
    }
}
