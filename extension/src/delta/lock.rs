//! Row locks of SELECT FOR UPDATE and its kin.

use std::collections::HashSet;

use pgrx::pg_sys;

use super::{Found, Writer};
use crate::{engine::rowid, error::Result, pg::expressions};

/// Locks the rows that a scan delivers. If the lock manager has no room for a row of the files, the row is copied to the
/// delta, which locks it exclusively.
pub struct Locker {
    writer: Writer,
    /// A scan may deliver a row again.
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

    /// Locks the row in the scan's slot, and puts there what it is now. False if it is gone, or does not meet the scan's
    /// conditions any more.
    ///
    /// # Safety
    /// `node` is a running scan of the foreign table that has delivered a row with all of its columns.
    pub unsafe fn lock(&mut self, node: *mut pg_sys::ForeignScanState) -> Result<bool> {
        // SAFETY: the caller's promise.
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
