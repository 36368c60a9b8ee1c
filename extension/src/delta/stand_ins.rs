//! Pairs rows that a drain has moved from the heap part with their copies in the lake, for a REPEATABLE READ transaction
//! that still sees them in the heap part.
//!
//! The transaction changes such a row by changing its copy, the *stand-in*. The drain's deletion of the original stays
//! invisible to the transaction, so its scans have to skip the original once they see a tombstone of the stand-in.
//!
//! Otherwise a SELECT after its own UPDATE would return both the original and the new version, and a row that it had
//! deleted would still be there.

use std::{
    cell::{Cell, RefCell},
    collections::HashMap,
};

use pgrx::{
    itemptr::item_pointer_to_u64,
    pg_guard,
    pg_sys::{self, ItemPointerData, Oid},
};

use super::{layout::INDEX_COLUMNS, tombstones};
use crate::{
    engine::{row_set::RowSet, rowid},
    pg::{
        catalog,
        handles::{Slot, Snapshot},
        index,
        memory::in_temporary_context,
    },
};

#[derive(Default)]
struct Pairs {
    /// For the table and the TID of an original, the table's delta and the ID of the stand-in.
    by_original: HashMap<(Oid, u64), (Oid, u64)>,
    stand_ins: RowSet,
}

thread_local! {
    static PAIRS: RefCell<Pairs> = RefCell::default();
    static EXIST: Cell<bool> = const { Cell::new(false) };
}

pub fn end_transaction() {
    if EXIST.take() {
        PAIRS.take();
    }
}

pub fn add((table, original): (Oid, ItemPointerData), delta: Oid, stand_in: u64) {
    EXIST.set(true);
    PAIRS.with_borrow_mut(|pairs| {
        pairs.by_original.insert((table, item_pointer_to_u64(original)), (delta, stand_in));
        pairs.stand_ins.insert(stand_in);
    });
}

fn pair_of(table: Oid, original: ItemPointerData) -> Option<(Oid, u64)> {
    PAIRS.with_borrow(|pairs| pairs.by_original.get(&(table, item_pointer_to_u64(original))).copied())
}

pub fn of(table: Oid, original: ItemPointerData) -> Option<u64> {
    pair_of(table, original).map(|(_, stand_in)| stand_in)
}

pub fn exist() -> bool {
    EXIST.get()
}

/// Whether a cold row stands in for a row of the heap part.
pub fn include(id: u64) -> bool {
    PAIRS.with_borrow(|pairs| pairs.stand_ins.contains(id))
}

/// Whether a scan has to skip a row of the heap part that its snapshot has found. It lets errors pass, and usually
/// costs one comparison.
pub fn hide(row: Slot<'_>, snapshot: Snapshot<'_>) -> bool {
    #[pg_guard]
    extern "C-unwind" fn is_replaced(row: Slot<'_>, snapshot: Snapshot<'_>) -> bool {
        let look_up = || {
            let Some((delta, id)) = pair_of(row.table(), row.tid()) else { return false };
            catalog::with_relation(delta, pg_sys::AccessShareLock, |delta| {
                let index = index::valid_unique(delta, &INDEX_COLUMNS);
                rowid::resolve(id, |file, position| tombstones::is_replaced(delta, index, snapshot, file, position))
            })
        };
        // SAFETY: the answer is a boolean.
        unsafe { in_temporary_context(look_up) }
    }
    exist() && snapshot.is_mvcc() && is_replaced(row, snapshot)
}
