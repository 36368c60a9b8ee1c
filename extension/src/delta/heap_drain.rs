//! Removes the rows that leave the heap part of a real table.
//!
//! Each tuple is marked as if it had moved to another partition. After an ordinary deletion, an UPDATE with an older
//! snapshot could conclude that the row was gone, and silently skip it. The mark tells it that the row still exists
//! elsewhere.

use pgrx::pg_sys;

use super::{dependencies, heap_part::for_each, row_versions::Moved};
use crate::{
    error::Result,
    pg::{catalog, internals},
    txn::{joint, row_sender::RowSender},
};

/// Deletes the rows that a snapshot sees, and returns their number and the sender that has them.
///
/// # Safety
/// The snapshot is registered, and the transaction has the locks of a drain.
pub(super) unsafe fn drain(
    table: pg_sys::Oid,
    cold: catalog::ColdTable,
    snapshot: pg_sys::Snapshot,
    is_commit: bool,
    versions: &mut Moved,
) -> Result<(u64, RowSender)> {
    // SAFETY: the table is open while its rows are read and deleted.
    unsafe {
        let table = pg_sys::table_open(table, pg_sys::RowExclusiveLock as i32);
        // A deferred check skips a row that is deleted by then, and a running statement would skip it too.
        // Nothing runs at COMMIT, but a subscription leaks its references to partitions that have AFTER triggers.
        if !is_commit {
            pg_sys::CheckTableNotInUse(table, c"drain".as_ptr());
        }
        let (mut sender, mut moved) = (RowSender::of_table(cold, table, 0)?, 0);
        for_each(table, snapshot, |row| {
            sender.add(row)?;
            versions.add_stored(row);
            moved += 1;
            remove(table, (*row).tts_tid)
        })?;
        pg_sys::table_close(table, pg_sys::NoLock as i32);
        Ok((moved, sender))
    }
}

pub(super) unsafe fn remove(table: pg_sys::Relation, mut at: pg_sys::ItemPointerData) -> Result<()> {
    // SAFETY: the table is open, and this transaction sees the row.
    match unsafe { internals::delete_moved(table, &raw mut at) } {
        true => {
            // SAFETY: the table is open.
            unsafe { dependencies::transfer_locks(table, at) };
            Ok(())
        }
        false => Err(joint::serialization_failure("A row changed while it was being drained.")),
    }
}

/// Removes rows that [`super::heap_part::describe_rows`] has returned. The caller has locked the table.
pub fn remove_rows(table: pg_sys::Oid, rows: Vec<pg_sys::ItemPointerData>) -> Result<()> {
    catalog::with_relation(table, pg_sys::NoLock, |table| {
        // SAFETY: the table is open.
        rows.into_iter().try_for_each(|at| unsafe { remove(table, at) })
    })
}
