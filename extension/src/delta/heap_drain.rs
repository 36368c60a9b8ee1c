//! Removes the rows that leave the heap part of a real table.
//!
//! Each tuple is marked as if it had moved to another partition. After an ordinary deletion, an UPDATE with an older
//! snapshot could conclude that the row was gone, and silently skip it. The mark tells it that the row still exists
//! elsewhere.

use pgrx::pg_sys;

use super::{dependencies, heap_part::for_each, row_versions::Moved};
use crate::{
    error::Result,
    pg::{
        catalog,
        handles::{OpenRel, Rel, Snapshot},
        internals,
    },
    txn::{joint, row_sender::RowSender},
};

/// Deletes the rows that a snapshot sees, and returns their number and the sender that has them. The transaction has the
/// locks of a drain.
pub(super) fn drain(
    table: pg_sys::Oid,
    cold: catalog::ColdTable,
    snapshot: Snapshot<'_>,
    is_commit: bool,
    versions: &mut Moved,
) -> Result<(u64, RowSender)> {
    let table = OpenRel::table(table, pg_sys::RowExclusiveLock);
    let table = table.get();
    // A deferred check skips a row that is deleted by then, and a running statement would skip it too.
    // Nothing runs at COMMIT, but a subscription leaks its references to partitions that have AFTER triggers.
    if !is_commit {
        table.check_not_in_use(c"drain");
    }
    let (mut sender, mut moved) = (RowSender::of_table(cold, table)?, 0);
    for_each(table, snapshot, |row| {
        sender.add(row)?;
        versions.add_stored(row);
        moved += 1;
        remove(table, row.tid())
    })?;
    Ok((moved, sender))
}

pub(super) fn remove(table: Rel<'_>, at: pg_sys::ItemPointerData) -> Result<()> {
    if !internals::delete_moved(table, at) {
        return Err(joint::serialization_failure("A row changed while it was being drained."));
    }
    dependencies::transfer_locks(table, at);
    Ok(())
}

/// Removes rows that [`super::heap_part::describe_rows`] has returned. The caller has locked the table.
pub fn remove_rows(table: pg_sys::Oid, rows: Vec<pg_sys::ItemPointerData>) -> Result<()> {
    catalog::with_relation(table, pg_sys::NoLock, |table| rows.into_iter().try_for_each(|at| remove(table, at)))
}
