//! The bulk writes that a scan sees.

use std::rc::Rc;

use pgrx::pg_sys;

use super::{
    write::{self, BulkWrite},
    write_list,
};
use crate::{
    engine::{row_set::RowSet, rowid},
    error::Result,
    pg::config,
    txn::row_sender::ModifyKind,
};

/// A view is fixed when its scan begins. If one of its writes is materialized later, the scan keeps reading the staged
/// files and skips their copies in the delta.
#[derive(Clone, Default)]
pub struct View(Vec<Rc<BulkWrite>>);

impl View {
    /// Returns the view of a snapshot with this command ID. Writes that the scan cannot use are materialized.
    pub fn new(delta: Option<pg_sys::Oid>, command: u32, changes_rows: bool) -> Result<Self> {
        let mut visible = Vec::new();
        for write in write_list::select(|write| Some(write.delta) == delta && write.command < command) {
            match write.settled.get() {
                Some(settled) => visible.extend(settled.applied_by.filter(|by| *by >= command).map(|_| write)),
                None if !write.seal()? => write.materialize()?,
                None if changes_rows && must_stay_materializable(&write) => {
                    write::log_fallback(&write.table, "a later statement of the transaction may change the same rows");
                    write.materialize()?;
                }
                None => visible.push(write),
            }
        }
        Ok(Self(visible))
    }

    /// Returns the inputs whose files the scan reads in addition to those of the table.
    pub fn inputs(&self) -> Vec<u64> {
        self.0.iter().filter_map(|write| write.input()).collect()
    }

    /// Returns the rows that the writes have updated or deleted.
    pub fn replaced(&self) -> RowSet {
        let mut rows = RowSet::default();
        self.0.iter().for_each(|write| rows.add_all(&write.replaced.borrow()));
        rows
    }

    /// Whether a row of the heap part is the copy of a row in one of the staged files.
    pub fn has_original(&self, at: pg_sys::ItemPointerData) -> bool {
        self.0.iter().any(|write| write.numbers.borrow().contains(rowid::of_delta(at)))
    }
}

/// A concurrent writer can force an UPDATE into the delta, and PREPARE TRANSACTION forces every write there. The rows
/// of their staged files must therefore not be changed by position.
fn must_stay_materializable(write: &BulkWrite) -> bool {
    match write.kind {
        ModifyKind::Insert => config::number_of_other(c"max_prepared_transactions") != Some(0),
        ModifyKind::Update => true,
        ModifyKind::Delete => false,
    }
}
