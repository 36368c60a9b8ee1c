//! SQL functions that work on the heap part of a real table alone.

use pgrx::{iter::TableIterator, name, pg_extern, pg_sys};

use crate::{
    catalog::{
        real_tables,
        table_changes::{self, Change},
    },
    ddl::{guard, lake_changes::cold_constraints},
    delta::{heap_drain, heap_part},
    error::{Error, OrRaise},
    pg::{catalog, gate, internals, locks, privilege},
};

fn lock(table: pg_sys::Oid) {
    locks::relation_xact(table);
    if !real_tables::is_real_table(table) {
        Error::value("42809", format!("coldfront: {} is not a real table", catalog::qualified_name(table))).raise();
    }
}

/// Runs DDL through the gate while the table shows only its heap part, and does not apply its changes to the lake.
#[pg_extern]
fn _on_heap_part(table: pg_sys::Oid, statement: &str) {
    lock(table);
    table_changes::note(table, Change::Detached);
    guard::while_suspended(|| gate::ddl::run(Some(table), statement));
    table_changes::forget(table);
}

/// Describes each row of the heap part by its TID, its identity, its transaction, and whether an UPDATE wrote it.
#[pg_extern]
fn _heap_part_rows(
    table: pg_sys::Oid,
) -> TableIterator<
    'static,
    (name!(at, pg_sys::ItemPointerData), name!(hash, i64), name!(xid, i64), name!(is_updated, bool)),
> {
    lock(table);
    TableIterator::new(heap_part::describe_rows(table).or_raise())
}

/// Checks a unique index against both parts of a table, whatever its policies hide.
#[pg_extern]
fn _has_duplicates(table: pg_sys::Oid, index: pg_sys::Oid) -> bool {
    lock(table);
    cold_constraints::has_duplicates(table, index)
}

/// Removes rows from the heap part without firing triggers.
#[pg_extern]
fn _remove_heap_part_rows(table: pg_sys::Oid, rows: Vec<pg_sys::ItemPointerData>) {
    lock(table);
    heap_drain::remove_rows(table, rows).or_raise();
}

/// Prepares a relation for a change of its kind, which its cache entry must not survive.
#[pg_extern]
fn _release_relation(relation: pg_sys::Oid) {
    if !privilege::is_superuser() {
        Error::value("42501", "coldfront: must be superuser to change the kind of a relation").raise();
    }
    catalog::with_relation(relation, pg_sys::AccessExclusiveLock, |opened| {
        opened.check_not_in_use(c"ALTER TABLE");
        // SAFETY: the conversion drops or rewrites the relation before any row is stored.
        unsafe { internals::forget_creation(opened) };
    });
}
