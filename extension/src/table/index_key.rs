//! The key that a statement looks up in an index of a real table.

use pgrx::pg_sys::{Datum, Relation};

/// The values of an index's key columns, or of the first few.
pub struct Key {
    pub table: Relation,
    pub index: Relation,
    pub values: Vec<Option<Datum>>,
}

impl Key {
    /// Returns the attribute number of each key column.
    pub fn attributes(&self) -> &[i16] {
        // SAFETY: the index is open, and `indkey` begins with its key columns.
        unsafe { (*(*self.index).rd_index).indkey.values.as_slice(self.values.len()) }
    }
}
