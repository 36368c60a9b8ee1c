//! Records where the rows of each block have been copied.

use coldfront_core::index::seek::{decode, encode};
use pgrx::{
    IntoDatum,
    pg_sys::{self, Relation, Snapshot},
};
use serde::{Deserialize, Serialize};

use super::relations;
use crate::pg::{internals, io};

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
    ///
    /// # Safety
    /// The table of block maps is open, and the snapshot is registered.
    pub unsafe fn take(table: Relation, block: u32, snapshot: Snapshot) -> Self {
        let mut found = Self::default();
        // SAFETY: the second column is a bytea that `store` has written.
        unsafe {
            relations::scan(table, block..=block, snapshot, |tuple| {
                let parse = |bytes: &[u8]| decode(bytes).map(|(map, _)| map).ok();
                let stored = relations::column(table, tuple, 2).and_then(|stored| io::with_varlena(stored, parse));
                found = stored.expect("the map of a block can be decoded");
                internals::delete_moved(table, &raw mut (*tuple).t_self)
            });
        }
        found
    }

    /// # Safety
    /// The table of block maps is open, and has no record of the block.
    pub unsafe fn store(&self, table: Relation, block: u32) {
        if self.cold_rows() > 0 || !self.hot.is_empty() {
            // SAFETY: the columns are a bigint and a bytea.
            unsafe {
                relations::insert(table, [Some(pg_sys::Datum::from(i64::from(block))), encode(self).into_datum()])
            };
        }
    }
}
