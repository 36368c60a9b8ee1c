//! Finds and maintains the indexes of tables that are written without an executor.
//!
//! REINDEX CONCURRENTLY creates a second index on the same columns, and leaves it behind if it is interrupted. Such an
//! index may be searched only when it is valid, and must receive new entries as soon as it is ready.

use pgrx::{PgList, pg_sys};

/// The indexes on exactly these columns, counted from zero, whose state is accepted.
///
/// # Safety
/// `relation` is open.
unsafe fn on_columns(
    relation: pg_sys::Relation,
    columns: &[usize],
    accepts: fn(&pg_sys::FormData_pg_index) -> bool,
) -> Vec<pg_sys::Oid> {
    // SAFETY: each index is open while its catalog row is read, whose `indkey` has `indnatts` entries.
    unsafe {
        let matches = |index: &pg_sys::Oid| {
            let index = pg_sys::index_open(*index, pg_sys::AccessShareLock as i32);
            let form = &*(*index).rd_index;
            let keys = form.indkey.values.as_slice(form.indnatts as usize);
            let matches = accepts(form) && keys.iter().copied().eq(columns.iter().map(|at| *at as i16 + 1));
            pg_sys::index_close(index, pg_sys::NoLock as i32);
            matches
        };
        let list = pg_sys::RelationGetIndexList(relation);
        let found = PgList::<pg_sys::Oid>::from_pg(list).iter_oid().filter(matches).collect();
        pg_sys::list_free(list);
        found
    }
}

/// A unique index on these columns that may be searched.
///
/// # Safety
/// `relation` is open.
pub unsafe fn valid_unique(relation: pg_sys::Relation, columns: &[usize]) -> Option<pg_sys::Oid> {
    // SAFETY: the relation is open.
    unsafe { on_columns(relation, columns, |index| index.indisvalid && index.indisunique) }.pop()
}

/// Any index on these columns that may be searched.
///
/// # Safety
/// `relation` is open.
pub unsafe fn valid(relation: pg_sys::Relation, columns: &[usize]) -> Option<pg_sys::Oid> {
    // SAFETY: the relation is open.
    unsafe { on_columns(relation, columns, |index| index.indisvalid) }.pop()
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
        for index in on_columns(relation, columns, |index| index.indisready) {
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
