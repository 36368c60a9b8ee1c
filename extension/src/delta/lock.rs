//! Row locks for SELECT FOR UPDATE and the other locking clauses.

use std::collections::HashSet;

use pgrx::pg_sys;

use super::{Found, Writer};
use crate::{engine::rowid, error::Result, pg::expressions};

/// Locks the rows that a scan returns. If the lock manager has no room for a row in a data file, the row is copied to
/// the delta, which locks it exclusively.
pub struct Locker {
    writer: Writer,
    /// Rows that are already locked. A scan can return the same row more than once.
    locked: HashSet<u64>,
}

impl Locker {
    /// # Safety
    /// As for [`Writer::open`]; `node` scans the foreign table, which the statement has a row mark for.
    pub unsafe fn open(node: *mut pg_sys::ForeignScanState, delta: pg_sys::Oid) -> Self {
        // SAFETY: the scan has its relation open, and the executor sets up row marks before plan nodes.
        unsafe {
            let index = (*(*node).ss.ps.plan.cast::<pg_sys::Scan>()).scanrelid;
            let mark = pg_sys::ExecFindRowMark((*node).ss.ps.state, index, false);
            let mut writer = Writer::open((*node).ss.ss_currentRelation, delta);
            writer.shares_locks = (*mark).strength <= pg_sys::LockClauseStrength::LCS_FORSHARE;
            Self { writer, locked: HashSet::new() }
        }
    }

    pub fn close(self) {
        self.writer.close();
    }

    /// Locks the row in the scan's slot and replaces it with its latest version. Returns false if the row was deleted
    /// or no longer satisfies the scan's quals.
    ///
    /// # Safety
    /// `node` is a running scan of the foreign table that has returned a row with all of its columns.
    pub unsafe fn lock(&mut self, node: *mut pg_sys::ForeignScanState) -> Result<bool> {
        // SAFETY: the scan is running, so its executor state is valid and its slot holds a complete row.
        unsafe {
            let row = (*node).ss.ss_ScanTupleSlot;
            let id = rowid::from_item_pointer(&raw const (*row).tts_tid);
            if !self.locked.insert(id) || self.writer.lock_in_file(id) {
                return Ok(true);
            }
            match self.writer.hold(id, (*node).ss.ps.state)? {
                Found::Same => {
                    self.writer.keep(row);
                    Ok(true)
                }
                Found::Newer => {
                    self.writer.read(row);
                    Ok(expressions::meets_conditions(node, row))
                }
                Found::Gone => Ok(false),
            }
        }
    }
}
