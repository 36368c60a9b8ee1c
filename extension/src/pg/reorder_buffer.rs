//! Makes logical decoding forget the catalog rows that a subtransaction wrote before it was rolled back.
//!
//! Decoding reads each change with the catalogs as they were at that command. For that, it lists the command that wrote each
//! catalog row, by the row's TID. PostgreSQL (as of 18.6) keeps those entries after the rollback of a subtransaction, although
//! pruning can give the TID to another row of the same transaction. That row then appears too early: an `INSERT` is decoded
//! with a column name that only a later `ALTER TABLE` introduces. A server with assertions crashes instead.
//!
//! Without the extension, this needs DDL under a savepoint. The extension rolls catalog changes back on its own, however, as
//! in each rewrite of a table (`engine/rewrite.rs`).

use std::{mem::offset_of, ptr::null_mut, sync::Once};

use pgrx::{
    pg_guard,
    pg_sys::{self, ReorderBufferChange},
};

use super::internals::TransactionEntry;

/// Whether the last entry of a transaction's list has the layout that this library was compiled for. A minor release could
/// move its link, for example by a fix of this very fault, and the workaround must then do nothing.
///
/// # Safety
/// The list is not empty. A release can only add members, so a wrong start still lies inside the entry.
unsafe fn has_known_layout(top: *mut pg_sys::ReorderBufferTXN) -> bool {
    // SAFETY: the caller vouches for the list.
    unsafe {
        let node = pg_sys::dlist_tail_node(&raw mut (*top).tuplecids);
        let last = node.byte_sub(offset_of!(ReorderBufferChange, node)).cast::<ReorderBufferChange>();
        let action = (&raw const (*last).action).read();
        (*last).txn == top && action == pg_sys::ReorderBufferChangeType::REORDER_BUFFER_CHANGE_INTERNAL_TUPLECID
    }
}

fn report_unknown_layout() {
    static REPORTED: Once = Once::new();
    REPORTED.call_once(|| {
        pgrx::log!(
            "coldfront: the reorder buffer of this PostgreSQL release has an unknown layout, so its entries for rolled-back \
             subtransactions are left alone; install a ColdFront that was built for this release"
        )
    });
}

/// Removes the entries of the subtransactions that the current record aborts, if it aborts any.
///
/// # Safety
/// The context has read a record of the transaction manager, and has not yet decoded it.
#[pg_guard]
pub unsafe extern "C-unwind" fn forget_aborted_catalog_rows(context: *mut pg_sys::LogicalDecodingContext) {
    // SAFETY: the reorder buffer is private to this process. An entry of `tuplecids` is a single allocation to which only that
    // list refers, and it does not count toward `logical_decoding_work_mem`.
    unsafe {
        let record = &*(*(*context).reader).record;
        if u32::from(record.header.xl_info) & pg_sys::XLOG_XACT_OPMASK != pg_sys::XLOG_XACT_ABORT {
            return;
        }
        let mut abort = pg_sys::xl_xact_parsed_abort::default();
        pg_sys::ParseAbortRecord(record.header.xl_info, record.main_data.cast(), &raw mut abort);

        // A released child can have written before its parent did, or in its place.
        let children = (0..abort.nsubxacts as usize).map(|at| *abort.subxacts.add(at));
        for id in children.chain([record.header.xl_xid]) {
            let (transactions, key) = ((*(*context).reorder).by_txn, (&raw const id).cast());
            let entry = pg_sys::hash_search(transactions, key, pg_sys::HASHACTION::HASH_FIND, null_mut());
            let Some(aborted) = entry.cast::<TransactionEntry>().as_ref().map(|entry| entry.transaction) else {
                continue;
            };
            if (*aborted).xid != id {
                return report_unknown_layout();
            }
            let top = (*aborted).toptxn;
            if top.is_null() {
                continue;
            }
            // The list is in the order of the WAL, and the rollback undoes everything since the subtransaction's first record.
            let list = &raw mut (*top).tuplecids;
            while !pg_sys::dlist_is_empty(list) {
                if !has_known_layout(top) {
                    return report_unknown_layout();
                }
                let node = pg_sys::dlist_tail_node(list);
                let last = node.byte_sub(offset_of!(ReorderBufferChange, node)).cast::<ReorderBufferChange>();
                if (*last).lsn < (*aborted).first_lsn {
                    break;
                }
                pg_sys::dlist_delete(node);
                pg_sys::pfree(last.cast());
                (*top).ntuplecids -= 1;
            }
        }
    }
}
