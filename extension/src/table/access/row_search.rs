//! Finds the cold row that a subscription changes in a table without a key (REPLICA IDENTITY FULL).
//!
//! PostgreSQL compares each row of a sequential scan or an index scan with the old values, and stops at the first that is
//! equal. The table never learns those values, so it has to offer every cold row that the scan covers.

use std::ptr::null_mut;

use pgrx::pg_sys;

use super::old_rows;
use crate::{
    error::Result,
    fdw::Nested,
    pg::{
        handles::{Rel, Slot},
        tree::Tree,
        xact,
    },
    table::{
        lake::Lake,
        scan::cold_scan::{ColdScan, Request},
    },
};

/// Identifies the current row in [`old_rows`]. No executor node has this address, and searches do not nest.
const ADDRESS: usize = 0;

pub struct RowSearch {
    scan: ColdScan,
    table: pg_sys::Oid,
    slot: Slot<'static>,
    current: Option<u64>,
}

impl RowSearch {
    /// Reads the newest committed state. If a row has a writer, locking it waits, and PostgreSQL then searches again.
    ///
    /// # Safety
    /// The table's rows are locked in place, and `context` outlives the search.
    pub unsafe fn open((table, lake): (Rel<'_>, &Lake), conditions: &[Tree], context: pg_sys::MemoryContext) -> Self {
        // SAFETY: the nested executor copies the conditions and registers the snapshot.
        unsafe {
            let scan = xact::with_newest_snapshot(|snapshot| {
                let nested = Nested { is_for_write: true, ..Nested::default() };
                let request = Request { conditions, nested, ..Request::all(table, snapshot) };
                ColdScan::open(lake, &request, context)
            });
            let slot = pgrx::PgMemoryContexts::For(context)
                .switch_to(|_| Slot::new(pg_sys::table_slot_create(table.as_ptr(), null_mut())));
            Self { scan, table: lake.table, slot, current: None }
        }
    }

    /// Returns the ID of the next row, which can then be fetched and changed.
    pub fn next(&mut self) -> Result<Option<u64>> {
        self.current = self.scan.next(self.slot)?;
        old_rows::set_current(ADDRESS, self.current.map(|id| (id, self.slot)));
        Ok(self.current)
    }

    /// Stores the next row in a slot, and returns whether there is one.
    ///
    /// # Safety
    /// The slot has the table's row type.
    pub unsafe fn next_into(&mut self, slot: Slot<'_>) -> Result<bool> {
        // SAFETY: the caller guarantees the row type.
        self.next()?.map_or(Ok(false), |id| unsafe { old_rows::fetch(self.table, id, slot) }.map(|()| true))
    }

    /// Keeps the last row for the rest of the transaction, because it is changed after the scan has ended.
    pub fn close(self) -> Result<()> {
        self.current.map_or(Ok(()), |id| old_rows::remember(id, self.slot, true))?;
        old_rows::set_current(ADDRESS, None);
        // SAFETY: the search has created the slot, and ends here.
        unsafe { pg_sys::ExecDropSingleTupleTableSlot(self.slot.as_ptr()) };
        self.scan.close();
        Ok(())
    }
}
