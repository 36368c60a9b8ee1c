//! Finds and maintains the indexes of tables that are written without an executor.
//!
//! REINDEX CONCURRENTLY creates a second index on the same columns, and leaves it behind if it is interrupted. Such an
//! index may be searched only when it is valid, and must receive new entries as soon as it is ready.

use std::rc::Rc;

use pgrx::pg_sys;

use super::{
    catalog,
    gate::Unprivileged,
    handles::{OpenRel, Rel, Snapshot, Tuple},
    inval::Cache,
    syscache,
};

struct Index {
    oid: pg_sys::Oid,
    attributes: Vec<i16>,
    is_valid: bool,
    is_ready: bool,
    is_unique: bool,
}

/// The indexes on exactly these columns, counted from zero, whose state is accepted.
fn on_columns(relation: Rel<'_>, columns: &[usize], accepts: fn(&Index) -> bool) -> Vec<pg_sys::Oid> {
    thread_local! {
        static KNOWN: Cache<u32, Rc<[Index]>> = const { Cache::new() };
    }
    let describe = |oid| {
        catalog::with_relation(oid, pg_sys::AccessShareLock, |index| {
            let (form, attributes) = (index.index_form(), index.index_attributes().to_vec());
            Index { oid, attributes, is_valid: form.is_valid, is_ready: form.is_ready, is_unique: form.is_unique }
        })
    };
    let list = || Some(relation.indexes().into_iter().map(describe).collect());
    let all = KNOWN.with(|known| known.get(relation.oid().to_u32(), list)).unwrap_or_default();
    let has_columns = |index: &Index| index.attributes.iter().copied().eq(columns.iter().map(|at| *at as i16 + 1));
    all.iter().filter(|index| accepts(index) && has_columns(index)).map(|index| index.oid).collect()
}

/// A unique index on these columns that may be searched.
pub fn valid_unique(relation: Rel<'_>, columns: &[usize]) -> Option<pg_sys::Oid> {
    on_columns(relation, columns, |index| index.is_valid && index.is_unique).pop()
}

/// Any index on these columns that may be searched.
pub fn valid(relation: Rel<'_>, columns: &[usize]) -> Option<pg_sys::Oid> {
    on_columns(relation, columns, |index| index.is_valid).pop()
}

/// The open indexes of a table on some columns. Its descriptions are in the memory context in which it was created.
pub struct Inserter {
    table: pg_sys::Oid,
    columns: &'static [usize],
    indexes: Vec<(OpenRel, pg_sys::IndexUniqueCheck::Type, *mut pg_sys::IndexInfo)>,
}

impl Inserter {
    const COLUMNS_MAX: usize = 2;

    /// # Safety
    /// The current memory context is not reset while the result is in use.
    pub unsafe fn open(relation: Rel<'_>, columns: &'static [usize]) -> Self {
        let open = |index| {
            let opened = OpenRel::open(index, pg_sys::RowExclusiveLock);
            let check = match opened.get().index_form().is_unique {
                true => pg_sys::IndexUniqueCheck::UNIQUE_CHECK_YES,
                false => pg_sys::IndexUniqueCheck::UNIQUE_CHECK_NO,
            };
            let info = Unprivileged::enter_for(relation, |token| token.index_info(opened.get()));
            (opened, check, info)
        };
        let indexes = on_columns(relation, columns, |index| index.is_ready).into_iter().map(open).collect();
        Self { table: relation.oid(), columns, indexes }
    }

    /// Adds an entry for a stored row to each index.
    pub fn add(&self, relation: Rel<'_>, row: Tuple<'_>) {
        assert_eq!(relation.oid(), self.table, "the indexes belong to the table");
        let (mut values, mut nulls) = ([pg_sys::Datum::null(); Self::COLUMNS_MAX], [true; Self::COLUMNS_MAX]);
        for (place, at) in self.columns.iter().enumerate() {
            assert_eq!(row.descriptor().attribute(*at).atttypid, relation.descriptor().attribute(*at).atttypid);
            let value = row.column(*at as i16 + 1);
            (values[place], nulls[place]) = (value.unwrap_or(pg_sys::Datum::null()), value.is_none());
        }
        for (opened, check, info) in &self.indexes {
            let (index, values, nulls) = (opened.get().as_ptr(), values.as_mut_ptr(), nulls.as_mut_ptr());
            // SAFETY: the index has exactly these columns, whose types have been checked.
            unsafe {
                pg_sys::index_insert(index, values, nulls, &mut row.tid(), relation.as_ptr(), *check, false, *info)
            };
        }
    }
}

/// Adds an entry for a stored row to each index on these columns.
pub fn insert(relation: Rel<'_>, columns: &'static [usize], row: Tuple<'_>) {
    // SAFETY: the inserter is used only here.
    unsafe { Inserter::open(relation, columns) }.add(relation, row);
}

/// Whether a relation has a unique index.
pub fn has_unique(relation: Rel<'_>) -> bool {
    let is_unique = |index: &pg_sys::FormData_pg_index| index.indisunique;
    relation.indexes().into_iter().any(|index| syscache::read(index, is_unique) == Some(true))
}

/// Whether an MVCC snapshot may have been taken before an index was built.
pub fn is_newer_than(index: Rel<'_>, snapshot: Snapshot<'_>) -> bool {
    // SAFETY: the relation cache has a copy of the row in `pg_index`, including its header.
    unsafe {
        let header = &*index.read(|entry| entry.rd_indextuple).as_ref().expect("the relation is an index").t_data;
        let writer = header.t_choice.t_heap.t_xmin;
        if u32::from(header.t_infomask) & pg_sys::HEAP_XMIN_FROZEN == pg_sys::HEAP_XMIN_FROZEN {
            false
        } else if pg_sys::TransactionIdIsCurrentTransactionId(writer) {
            super::xact::uses_transaction_snapshot()
        } else {
            snapshot.misses(writer)
        }
    }
}
