//! Tells the drain worker which deltas a transaction has left rows in, and tells which of them still have any.

use std::cell::RefCell;

use pgrx::pg_sys::{self, Oid};

use super::{heap_part, search, shmem};
use crate::{
    catalog::{registry, table::Table},
    engine::session,
    pg::{catalog, handles::Rel, locks, xact},
};

thread_local! {
    /// The deltas that may have got stubs in this transaction.
    static WITH_STUBS: RefCell<Vec<Oid>> = const { RefCell::new(Vec::new()) };
}

/// What a drain would find.
pub enum Content {
    Nothing,
    /// The table is locked exclusively. The worker does not wait, because that would delay the drains of other tables.
    Unknown,
    /// The table with this quoted name has rows to drain, or owes a mark.
    Rows(String),
}

/// The stub of a locked row counts as no write, and it stays even if the transaction aborts.
pub(super) fn note_stubs(delta: Oid) {
    WITH_STUBS.with_borrow_mut(|all| all.extend((!all.contains(&delta)).then_some(delta)));
}

/// Lists the work that a transaction leaves, apart from the writes that [`super::committed`] counts. Cannot fail.
pub fn end_transaction(is_committed: bool, is_prepared: bool) {
    WITH_STUBS.take().into_iter().for_each(shmem::note_written);
    session::try_with(|s| {
        if is_prepared {
            s.txn.delta_writes().iter().for_each(|(delta, _)| shmem::note_prepared(*delta));
        }
        if s.txn.has_prepared_commit() {
            shmem::note_written(shmem::DATABASE);
        }
    });
    // A table that is restored or replicated may come with rows, and one that is dropped leaves metrics behind.
    if registry::take_was_written() && (is_committed || is_prepared) {
        shmem::request_sweep();
    }
}

/// Locks what a drain would read, unless that would have to wait.
pub(super) fn try_to_lock(delta: Oid) -> bool {
    locks::try_relation_to_read(delta)
        && (catalog::relation_kind(delta) == 0
            || heap_part::awaiting_drain(delta).is_none_or(locks::try_relation_to_read))
}

pub fn content(delta: Oid) -> Content {
    if !locks::try_relation_to_read(delta) {
        return Content::Unknown;
    }
    let name = (catalog::relation_kind(delta) != 0).then(|| catalog::schema_and_name(delta).1);
    let entry = name.and_then(|name| registry::entry(|entry| entry.foreign_name == name));
    let Some(table) = entry.map(|entry| Table::describe(entry, None)).filter(|table| table.is_on_path_wal) else {
        return Content::Nothing;
    };
    if !try_to_lock(delta) {
        return Content::Unknown;
    }
    match shmem::owes_mark(delta) || search::awaits_drain(delta) {
        true => Content::Rows(pgrx::spi::quote_qualified_identifier(&table.schema, &table.table)),
        false => Content::Nothing,
    }
}

/// Finds the pages that drains have emptied, so that no statement has to. It also reads all rows that await a drain.
pub fn find_dead_pages(delta: Oid) {
    if try_to_lock(delta)
        && catalog::relation_kind(delta) != 0
        && let Some(part) = heap_part::awaiting_drain(delta)
        && Table::of(part).is_some_and(|table| table.is_on_path_wal)
    {
        let scan = |part: Rel<'_>| {
            xact::with_newest_snapshot(|newest| heap_part::for_each_in_live_pages(part, newest, |_| Ok(())))
        };
        _ = catalog::with_relation(part, pg_sys::NoLock, scan);
    }
}
