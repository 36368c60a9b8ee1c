//! Finds and maintains the indexes of tables that are written without an executor.
//!
//! REINDEX CONCURRENTLY creates a second index on the same columns, and leaves it behind if it is interrupted. Such an
//! index may be searched only when it is valid, and must receive new entries as soon as it is ready.

use std::rc::Rc;

use pgrx::{PgList, pg_sys};

use super::{catalog, inval::Cache, node};

struct Index {
    oid: pg_sys::Oid,
    attributes: Vec<i16>,
    is_valid: bool,
    is_ready: bool,
    is_unique: bool,
}

/// The indexes on exactly these columns, counted from zero, whose state is accepted.
///
/// # Safety
/// `relation` is open.
unsafe fn on_columns(relation: pg_sys::Relation, columns: &[usize], accepts: fn(&Index) -> bool) -> Vec<pg_sys::Oid> {
    thread_local! {
        static KNOWN: Cache<u32, Rc<[Index]>> = const { Cache::new() };
    }
    // SAFETY: each index is open while its catalog row is read, whose `indkey` has `indnatts` entries.
    let all = KNOWN.with(|known| unsafe {
        let describe = |oid| {
            catalog::with_relation(oid, pg_sys::AccessShareLock, |index| {
                let form = &*(*index).rd_index;
                let attributes = form.indkey.values.as_slice(form.indnatts as usize).to_vec();
                Index {
                    oid,
                    attributes,
                    is_valid: form.indisvalid,
                    is_ready: form.indisready,
                    is_unique: form.indisunique,
                }
            })
        };
        let list = || Some(node::oids(pg_sys::RelationGetIndexList(relation)).into_iter().map(describe).collect());
        known.get((*relation).rd_id.to_u32(), list).unwrap_or_default()
    });
    let has_columns = |index: &Index| index.attributes.iter().copied().eq(columns.iter().map(|at| *at as i16 + 1));
    all.iter().filter(|index| accepts(index) && has_columns(index)).map(|index| index.oid).collect()
}

/// A unique index on these columns that may be searched.
///
/// # Safety
/// `relation` is open.
pub unsafe fn valid_unique(relation: pg_sys::Relation, columns: &[usize]) -> Option<pg_sys::Oid> {
    // SAFETY: the relation is open.
    unsafe { on_columns(relation, columns, |index| index.is_valid && index.is_unique) }.pop()
}

/// Any index on these columns that may be searched.
///
/// # Safety
/// `relation` is open.
pub unsafe fn valid(relation: pg_sys::Relation, columns: &[usize]) -> Option<pg_sys::Oid> {
    // SAFETY: the relation is open.
    unsafe { on_columns(relation, columns, |index| index.is_valid) }.pop()
}

/// Adds an entry for a row to each index on these columns.
///
/// # Safety
/// `relation` is open, and its row at `at` has the non-null `values` in `columns`.
pub unsafe fn insert(
    relation: pg_sys::Relation,
    columns: &[usize],
    values: &mut [pg_sys::Datum],
    at: *mut pg_sys::ItemPointerData,
) {
    let mut nulls = vec![false; values.len()];
    // SAFETY: each index has exactly the columns of `values`; its lock stays until the transaction ends.
    unsafe {
        for index in on_columns(relation, columns, |index| index.is_ready) {
            let index = pg_sys::index_open(index, pg_sys::RowExclusiveLock as i32);
            let check = match (*(*index).rd_index).indisunique {
                true => pg_sys::IndexUniqueCheck::UNIQUE_CHECK_YES,
                false => pg_sys::IndexUniqueCheck::UNIQUE_CHECK_NO,
            };
            let info = pg_sys::BuildIndexInfo(index);
            pg_sys::index_insert(index, values.as_mut_ptr(), nulls.as_mut_ptr(), at, relation, check, false, info);
            pg_sys::index_close(index, pg_sys::NoLock as i32);
        }
    }
}

/// Whether a relation has a unique index.
///
/// # Safety
/// `relation` is open.
pub unsafe fn has_unique(relation: pg_sys::Relation) -> bool {
    // SAFETY: the relation is open, and each tuple of pg_index is pinned until it is released.
    unsafe {
        let is_unique = |index: pg_sys::Oid| {
            let tuple = pg_sys::SearchSysCache1(pg_sys::SysCacheIdentifier::INDEXRELID as i32, index.into());
            !tuple.is_null() && {
                let is_unique = (*pg_sys::GETSTRUCT(tuple).cast::<pg_sys::FormData_pg_index>()).indisunique;
                pg_sys::ReleaseSysCache(tuple);
                is_unique
            }
        };
        let list = pg_sys::RelationGetIndexList(relation);
        let found = PgList::<pg_sys::Oid>::from_pg(list).iter_oid().any(is_unique);
        pg_sys::list_free(list);
        found
    }
}

/// Whether a snapshot may have been taken before an index was built.
///
/// # Safety
/// The index is open, and the snapshot is an MVCC snapshot.
pub unsafe fn is_newer_than(index: pg_sys::Relation, snapshot: pg_sys::Snapshot) -> bool {
    // SAFETY: the relation cache has a copy of the row in `pg_index`, including its header.
    unsafe {
        let header = &*(*(*index).rd_indextuple).t_data;
        let writer = header.t_choice.t_heap.t_xmin;
        if u32::from(header.t_infomask) & pg_sys::HEAP_XMIN_FROZEN == pg_sys::HEAP_XMIN_FROZEN {
            false
        } else if pg_sys::TransactionIdIsCurrentTransactionId(writer) {
            super::xact::uses_transaction_snapshot()
        } else {
            pg_sys::XidInMVCCSnapshot(writer, snapshot)
        }
    }
}
