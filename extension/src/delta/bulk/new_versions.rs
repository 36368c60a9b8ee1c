//! Lets a transaction change or lock the rows that it has updated in bulk.
//!
//! A concurrent writer can force an UPDATE into the delta until COMMIT, so its staged rows cannot be changed by position.
//! When a statement reaches such a row, the write is materialized, and the row's copy in the heap part is changed instead. A
//! statement that changes only other rows of the table leaves the write in its files.

use std::rc::Rc;

use pgrx::pg_sys;

use super::{
    write::{BulkWrite, CopyIndex, log_fallback},
    write_list::{self, WRITES},
};
use crate::{
    delta::row_identity,
    engine::{row_set, rowid},
    error::{Error, Result},
    pg::{
        catalog,
        handles::{OwnedSlot, Rel, Slot, Snapshot},
        internals, interrupts,
        memory::in_temporary_context,
    },
    txn::row_sender::ModifyKind,
};

fn is_unapplied_update(write: &BulkWrite) -> bool {
    write.kind == ModifyKind::Update && write.settled.get().is_none_or(|settled| settled.applied_by.is_none())
}

fn write_of(id: u64) -> Option<Rc<BulkWrite>> {
    let has_row = |write: &&Rc<BulkWrite>| is_unapplied_update(write) && write.has_file(row_set::split(id).0);
    WRITES.with_borrow(|writes| writes.iter().find(has_row).cloned())
}

/// Whether a row is in a staged file of an UPDATE. It cannot fail.
pub fn includes(id: u64) -> bool {
    write_of(id).is_some()
}

/// Whether the cold rows of a table may have such versions.
pub fn exist(delta: pg_sys::Oid) -> bool {
    WRITES.with_borrow(|writes| writes.iter().any(|write| write.delta == delta && is_unapplied_update(write)))
}

/// Writes the pending updates of a table to its heap part. Returns whether there were any.
pub fn materialize(delta: pg_sys::Oid) -> Result<bool> {
    let writes = write_list::select(|write| write.delta == delta && write.is_pending() && is_unapplied_update(write));
    writes.iter().try_for_each(|write| materialize_one(write)).map(|()| !writes.is_empty())
}

fn materialize_one(write: &BulkWrite) -> Result<()> {
    if write.seal()? {
        log_fallback(&write.table, "a later statement of the transaction needs one of its rows");
    }
    write.materialize()
}

/// Returns the TID of the copy of a row for which [`includes`] is true. The slot must have all columns of that row.
pub fn copy_of(table: Rel<'_>, id: u64, row: Slot<'_>) -> Result<pg_sys::ItemPointerData> {
    let write = write_of(id).expect("the row is a new version");
    if write.is_pending() {
        materialize_one(&write)?;
    }
    let mut index = write.copies.take().unwrap_or_else(|| index_copies(table, &write));
    // Equal rows are interchangeable, but each needs its own copy.
    let known = index.taken.get(&id).copied();
    let copy = known.or_else(|| index.free.get_mut(&row_identity::of(table, row).hash)?.pop());
    index.taken.extend(copy.map(|copy| (id, copy)));
    write.copies.replace(Some(index));
    let missing = || {
        let name = catalog::qualified_name(table.oid());
        let message =
            format!("coldfront: cannot find the new version of a row of {name} that this transaction has updated");
        Error::refused(coldfront_core::sqlstate::INTERNAL, message, "Retry the transaction.")
    };
    copy.and_then(rowid::delta_tid).ok_or_else(missing)
}

fn index_copies(table: Rel<'_>, write: &BulkWrite) -> CopyIndex {
    let (mut index, slot) = (CopyIndex::default(), OwnedSlot::for_table(table));
    for number in &*write.numbers.borrow() {
        interrupts::serve();
        // SAFETY: the slot was made for this table, and the hash is a number. This transaction has written the tuple.
        let hash = unsafe {
            let fetch = |at| internals::fetch_stored(table, at, Snapshot::any(), slot.get());
            assert!(rowid::delta_tid(number).is_some_and(fetch));
            in_temporary_context(|| row_identity::of(table, slot.get()).hash)
        };
        index.free.entry(hash).or_default().push(number);
    }
    index
}
