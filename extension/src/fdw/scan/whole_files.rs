//! The data files that a DELETE removes entirely, which are never read.
//!
//! If the statement needs nothing but the IDs of its rows, the scan first asks the engine for the files whose
//! statistics prove that all rows match. It produces the IDs of their rows itself, unless the DELETE takes them at once.

use coldfront_core::frame::FileChoice;

use crate::{
    delta::Tombstones,
    engine::{row_set::RowSet, rowid},
    pg::handles::Slot,
};

#[derive(Default)]
pub struct WholeFiles {
    pub is_enabled: bool,
    /// The next request asks for the files instead of the rows.
    pub is_asking: bool,
    /// As in [`crate::fdw::Nested::file_choice`].
    pub choice: Option<FileChoice>,
    /// The live rows of the files. Tombstones in the delta have not been applied.
    pub rows: RowSet,
    remaining: Option<Box<dyn Iterator<Item = u64>>>,
}

impl WholeFiles {
    /// The engine skips the `excluded` rows, which are deleted already.
    pub fn new(excluded: RowSet, choice: Option<FileChoice>) -> Self {
        Self { rows: excluded, choice, ..Self::default() }
    }

    /// Leaves out rows that have been deleted. The others start again from the first.
    pub fn skip(&mut self, deleted: &RowSet) {
        let mut rows = self.rows.clone();
        rows.remove_all(deleted);
        self.remaining = Some(Box::new(rows.into_ids()));
    }

    pub fn reset(&mut self) {
        if self.is_enabled {
            *self = Self { is_enabled: true, choice: self.choice.take(), ..Self::default() };
        }
    }

    /// Stores the next row, which has only an ID. Returns false at the end.
    pub fn next(&mut self, slot: Slot<'_>, tombstones: Option<&Tombstones>) -> bool {
        let is_live = |id: &u64| tombstones.is_none_or(|tombstones| !tombstones.has(*id));
        let Some(id) = self.remaining.as_mut().and_then(|ids| ids.find(is_live)) else { return false };
        slot.store_nulls();
        slot.set_tid(rowid::to_item_pointer(id));
        true
    }
}
