//! Reads the cold rows of an open table within one function call, without a plan.

use pgrx::pg_sys;

use super::{
    lake::Lake,
    scan::cold_scan::{ColdScan, Request},
};
use crate::{
    engine::row_set::RowSet,
    error::Result,
    fdw::Nested,
    pg::handles::{OwnedSlot, Rel, Slot, Snapshot},
};

impl<'a> Request<'a> {
    /// Asks for all rows and columns, with a snapshot that may be newer than the transaction's.
    pub fn all(table: Rel<'a>, snapshot: Snapshot<'a>) -> Self {
        Self {
            descriptor: table.descriptor(),
            needs: &|_| true,
            conditions: &[],
            parameters: std::ptr::null_mut(),
            snapshot,
            ignores_isolation: true,
            nested: Nested::default(),
        }
    }
}

/// A scan and the slot that it fills, both in the current memory context. Like that slot, it belongs in a local variable.
pub struct ColdReader<'a> {
    scan: ColdScan,
    slot: OwnedSlot<'a>,
}

impl<'a> ColdReader<'a> {
    pub fn open((table, lake): (Rel<'a>, &Lake), request: &Request) -> Self {
        // The addresses can differ, because another session's VALIDATE CONSTRAINT replaces the descriptor.
        let [requested, stored] =
            [request.descriptor, table.descriptor()].map(|row| row.attributes().map(|it| it.atttypid));
        assert!(requested.eq(stored), "the request has the table's row type");
        assert!(request.parameters.is_null() && request.snapshot.is_mvcc(), "the request needs no executor");
        // SAFETY: the request has been checked. The scan fills only this slot, and shares its memory context.
        let scan = unsafe { ColdScan::open(lake, request, pg_sys::CurrentMemoryContext) };
        Self { scan, slot: OwnedSlot::for_table(table) }
    }

    /// Advances to the next row, and returns its ID.
    pub fn next(&mut self) -> Result<Option<u64>> {
        self.scan.next(self.slot.get())
    }

    pub fn row(&self) -> Slot<'_> {
        self.slot.get()
    }

    /// See [`ColdScan::whole_files`].
    pub fn whole_files(self) -> Result<RowSet> {
        self.scan.whole_files()
    }

    pub fn close(self) {
        self.scan.close();
    }
}
