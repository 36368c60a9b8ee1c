//! The routine of the access method, and its callbacks for DDL.

use std::ffi::c_void;

use pgrx::{pg_guard, pg_sys};

use super::{fetches, index_routine, inserts, row_locks, sequential, vacuum, writes};
use crate::{
    catalog::{
        real_tables,
        table_changes::{self, Change},
    },
    delta::backlog,
    error::OrRaise,
    pg::{catalog, compat, handles::Rel, internals, statistics, tree::Tree},
    table::{
        indexes::events::{self, Event},
        originals::heap,
        serializable,
        validation::{duplicates, index_rows},
    },
};

pub fn routine() -> *const pg_sys::TableAmRoutine {
    real_tables::routine(|| pg_sys::TableAmRoutine {
        scan_begin: Some(serializable::begin_scan),
        scan_getnextslot: Some(sequential::next),
        scan_rescan: Some(sequential::rescan),
        scan_end: Some(sequential::end),
        parallelscan_initialize: Some(sequential::share),
        parallelscan_reinitialize: Some(sequential::share_again),
        scan_set_tidrange: None,
        scan_getnextslot_tidrange: None,
        scan_bitmap_next_tuple: Some(compat::next_in_bitmap::<fetches::BitmapRows>),
        index_fetch_begin: Some(index_routine::begin_fetch),
        index_fetch_end: Some(index_routine::end_fetch),
        index_fetch_tuple: Some(index_routine::fetch),
        tuple_fetch_row_version: Some(fetches::fetch),
        tuple_tid_valid: Some(fetches::is_valid),
        tuple_get_latest_tid: Some(fetches::latest),
        tuple_satisfies_snapshot: Some(fetches::satisfies),
        tuple_insert: Some(inserts::insert),
        tuple_insert_speculative: Some(inserts::insert_speculative),
        multi_insert: Some(inserts::insert_many),
        tuple_update: Some(writes::update),
        tuple_delete: Some(writes::delete),
        tuple_lock: Some(row_locks::lock),
        relation_set_new_filelocator: Some(set_new_file),
        relation_nontransactional_truncate: Some(truncate_in_place),
        relation_copy_for_cluster: Some(copy_for_cluster),
        relation_vacuum: Some(vacuum::vacuum),
        relation_toast_am: Some(toast_method),
        index_build_range_scan: Some(build_index),
        index_validate_scan: Some(validate_index),
        // SAFETY: heap's routine is static.
        ..unsafe { *pg_sys::GetHeapamTableAmRoutine() }
    })
}

/// TRUNCATE replaces the storage of a table. A new table gets its first storage before it appears in the catalog.
#[pg_guard]
extern "C-unwind" fn note_truncation(table: Rel<'_>) {
    if catalog::relation_kind(table.oid()) != 0 {
        backlog::observe_table(table.oid());
        table_changes::note(table.oid(), Change::Truncated);
        statistics::before_truncation(table);
    }
}

unsafe extern "C-unwind" fn set_new_file(
    table: pg_sys::Relation,
    locator: *const pg_sys::RelFileLocator,
    persistence: std::ffi::c_char,
    frozen_xid: *mut pg_sys::TransactionId,
    minimum_multixact: *mut pg_sys::MultiXactId,
) {
    // SAFETY: the arguments are passed on unchanged.
    unsafe {
        note_truncation(Rel::new(table));
        heap!(relation_set_new_filelocator(table, locator, persistence, frozen_xid, minimum_multixact));
    }
}

unsafe extern "C-unwind" fn truncate_in_place(table: pg_sys::Relation) {
    // SAFETY: the table is open.
    unsafe {
        note_truncation(Rel::new(table));
        heap!(relation_nontransactional_truncate(table));
    }
}

#[allow(clippy::too_many_arguments, reason = "PostgreSQL defines the signature")]
unsafe extern "C-unwind" fn copy_for_cluster(
    old: pg_sys::Relation,
    new: pg_sys::Relation,
    index: pg_sys::Relation,
    sorts: bool,
    oldest_xid: pg_sys::TransactionId,
    xid_cutoff: *mut pg_sys::TransactionId,
    multixact_cutoff: *mut pg_sys::MultiXactId,
    live: *mut f64,
    removed: *mut f64,
    dead: *mut f64,
) {
    // SAFETY: the arguments are passed on unchanged.
    unsafe {
        table_changes::cancel_rewrite((*old).rd_id);
        heap!(relation_copy_for_cluster(
            old,
            new,
            index,
            sorts,
            oldest_xid,
            xid_cutoff,
            multixact_cutoff,
            live,
            removed,
            dead
        ));
    }
}

unsafe extern "C-unwind" fn toast_method(_table: pg_sys::Relation) -> pg_sys::Oid {
    pg_sys::HEAP_TABLE_AM_OID
}

/// An index covers the heap part only.
#[pg_guard]
#[allow(clippy::too_many_arguments, reason = "PostgreSQL defines the signature")]
unsafe extern "C-unwind" fn build_index(
    table: pg_sys::Relation,
    index: pg_sys::Relation,
    info: *mut pg_sys::IndexInfo,
    allows_sync: bool,
    any_visible: bool,
    reports_progress: bool,
    first_block: pg_sys::BlockNumber,
    blocks: pg_sys::BlockNumber,
    callback: pg_sys::IndexBuildCallback,
    state: *mut c_void,
    scan: pg_sys::TableScanDesc,
) -> f64 {
    // SAFETY: the arguments are passed on unchanged, and the boundary turns an ERROR into an unwinding panic.
    unsafe {
        // BRIN also calls this to summarize a range of pages, even in autovacuum, where no statement consumes the event.
        if blocks == pg_sys::InvalidBlockNumber {
            index_rows::before_build(Rel::new(index), Tree::new(info));
            events::note(Event::Filled((*index).rd_id));
        }
        let build = || {
            heap!(index_build_range_scan(
                table,
                index,
                info,
                allows_sync,
                any_visible,
                reports_progress,
                first_block,
                blocks,
                callback,
                state,
                scan
            ))
        };
        internals::as_heap(Rel::new(table), || pg_sys::ffi::pg_guard_ffi_boundary(build))
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn validate_index(
    table: pg_sys::Relation,
    index: pg_sys::Relation,
    info: *mut pg_sys::IndexInfo,
    snapshot: pg_sys::Snapshot,
    state: *mut pg_sys::ValidateIndexState,
) {
    // SAFETY: the arguments are passed on unchanged, and the boundary turns an ERROR into an unwinding panic.
    unsafe {
        let validate = || heap!(index_validate_scan(table, index, info, snapshot, state));
        let (table, index) = (Rel::new(table), Rel::new(index));
        index_rows::before_last_scan(table, index).or_raise();
        internals::as_heap(table, || pg_sys::ffi::pg_guard_ffi_boundary(validate));
        duplicates::after_last_scan(table, index).or_raise();
    }
}
