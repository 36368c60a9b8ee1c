//! Finds the dependencies between SERIALIZABLE transactions that read a row and those that change it as a cold row.
//!
//! The row may have moved in between, so both sides name it by its [identity](super::row_identity). A reader locks that as a
//! page of the foreign table, and then looks for a writer among the stubs, which outlive a drain for as long as its snapshot
//! needs them. A writer changes the stub, and then looks for readers.

use std::{cell::RefCell, collections::BTreeMap};

use pgrx::pg_sys::{self, Oid};

use super::{heap_part, stubs::Stubs};
use crate::pg::{
    catalog,
    handles::{Rel, Snapshot},
    predicate::{self, Locks},
};

/// After this many single rows of a table, a transaction counts as having read all. PostgreSQL's default is the same.
const ROWS_MAX: u32 = 32;
/// Every reader locks this page of the real table, where TRUNCATE and DROP TABLE look for readers.
const READ_PAGE: pg_sys::BlockNumber = pg_sys::InvalidBlockNumber - 1;
/// This page of the real table inherits the locks on the pages that rows have left. An index-only scan locks no rows.
const MOVED_PAGE: pg_sys::BlockNumber = pg_sys::InvalidBlockNumber - 2;

thread_local! {
    /// The number of rows that the transaction has read, by foreign table. It exceeds the limit once all are locked.
    static ROWS_READ: RefCell<BTreeMap<u32, u32>> = const { RefCell::new(BTreeMap::new()) };
}

pub fn reset() {
    ROWS_READ.take();
}

fn rows_read(foreign_table: Oid) -> u32 {
    ROWS_READ.with_borrow(|all| all.get(&foreign_table.to_u32()).copied().unwrap_or(0))
}

/// Records the read of a row, in either part of its table. If `identity` returns `None`, any row may have been read.
pub fn read(foreign_table: Oid, delta: Oid, snapshot: Snapshot<'_>, identity: impl FnOnce() -> Option<i64>) {
    if !predicate::is_tracked(snapshot) {
        return;
    }
    let earlier = rows_read(foreign_table);
    if earlier > ROWS_MAX {
        return;
    }
    let identity = (earlier < ROWS_MAX).then(identity).flatten();
    catalog::with_relation(delta, pg_sys::AccessShareLock, |opened| {
        let locks = Locks::of(opened);
        if let Some(table) = (earlier == 0).then(|| heap_part::of_delta(delta)).flatten() {
            locks.for_relation(table).read(READ_PAGE, snapshot);
        }
        let rows = locks.for_relation(foreign_table);
        match identity {
            Some(hash) => rows.read(predicate::page_of(hash as u64), snapshot),
            None => rows.read_all(snapshot),
        }
    });
    Stubs::with(delta, pg_sys::AccessShareLock, |stubs| stubs.miss_changes(identity, snapshot));
    let count = identity.map_or(u32::MAX, |_| earlier + 1);
    ROWS_READ.with_borrow_mut(|all| all.insert(foreign_table.to_u32(), count));
}

/// Records that a cold row of a real table has just been updated or deleted.
pub fn change(table: Rel<'_>, foreign_table: Oid, identity: i64) {
    let locks = Locks::of(table);
    locks.write(MOVED_PAGE);
    locks.for_relation(foreign_table).write(predicate::page_of(identity as u64));
}

/// Records that a row has just left the heap part.
pub fn transfer_locks(table: Rel<'_>, at: pg_sys::ItemPointerData) {
    Locks::of(table).copy(pgrx::itemptr::item_pointer_get_both(at).0, MOVED_PAGE);
}
