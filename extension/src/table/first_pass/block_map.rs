//! Records where the rows of each block have been copied.

use coldfront_core::index::seek::{decode, encode};
use serde::{Deserialize, Serialize};

use super::relations;
use crate::pg::{
    handles::{Field, Rel, Snapshot},
    internals,
};

/// A row that has a copy in the new heap.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct HotRow {
    pub offset: u16,
    /// This tells the row from a later one at the same offset.
    pub xmin: u32,
    pub copy: (u32, u16),
}

#[derive(Default, Serialize, Deserialize)]
pub struct BlockMap {
    /// A bit for each offset whose row is in the lake.
    cold: Vec<u8>,
    pub hot: Vec<HotRow>,
}

impl BlockMap {
    pub fn is_cold(&self, offset: u16) -> bool {
        self.cold.get(usize::from(offset / 8)).is_some_and(|bits| bits & 1 << (offset % 8) != 0)
    }

    pub fn set_cold(&mut self, offset: u16, is_cold: bool) {
        let (at, bit) = (usize::from(offset / 8), 1 << (offset % 8));
        self.cold.resize(self.cold.len().max(at + 1), 0);
        self.cold[at] = if is_cold { self.cold[at] | bit } else { self.cold[at] & !bit };
    }

    pub fn cold_rows(&self) -> u32 {
        self.cold.iter().map(|bits| bits.count_ones()).sum()
    }

    /// Removes the record of a block, and returns it.
    pub fn take(table: Rel<'_>, block: u32, snapshot: Snapshot<'_>) -> Self {
        let mut found = Self::default();
        {
            relations::scan(table, block..=block, snapshot, |tuple| {
                let parse = |bytes: &[u8]| decode(bytes).map(|(map, _)| map).ok();
                let stored = tuple.bytes(2).and_then(parse);
                found = stored.expect("the map of a block can be decoded");
                internals::delete_moved(table, tuple.tid())
            });
        }
        found
    }

    /// Adds the record of a block that has none.
    pub fn store(&self, table: Rel<'_>, block: u32) {
        if self.cold_rows() > 0 || !self.hot.is_empty() {
            relations::insert(table, &[Field::number(i64::from(block)), Field::Bytes(&encode(self))]);
        }
    }
}
