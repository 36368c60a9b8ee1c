//! The tables that a first pass keeps in the schema `coldfront_archive`. `sql/tiering/first_pass.sql` creates and drops them.

use std::{ops::RangeInclusive, ptr::null_mut};

use pgrx::pg_sys::{self, Datum, HeapTuple, Oid, Relation, Snapshot};

use crate::pg::{catalog, index, predicate};

pub const SCHEMA: &str = "coldfront_archive";
/// The log of [`super::capture`].
pub const CHANGES: &str = "changes";
/// The table of [`super::block_map`].
pub const BLOCK_MAPS: &str = "places";
/// The new heap.
pub const HOT: &str = "hot";

pub fn name(kind: &str, table: Oid) -> String {
    format!("{kind}_{}", table.to_u32())
}

pub fn find(kind: &str, table: Oid) -> Option<Oid> {
    Some(catalog::relation_oid(SCHEMA, &name(kind, table))).filter(|oid| *oid != 0).map(Into::into)
}

/// Inserts a row into one of the two tables whose first column is a block, and indexes it. Logical decoding does not see it.
///
/// # Safety
/// The table is open, and the values have the types of its columns.
pub unsafe fn insert<const N: usize>(table: Relation, row: [Option<Datum>; N]) {
    let (mut values, mut nulls) = (row.map(|value| value.unwrap_or(Datum::null())), row.map(|value| value.is_none()));
    // SAFETY: the arrays have an entry for each column, and the first one is not NULL.
    unsafe {
        let tuple = pg_sys::heap_form_tuple((*table).rd_att, values.as_mut_ptr(), nulls.as_mut_ptr());
        let (command, options) = (pg_sys::GetCurrentCommandId(true), pg_sys::HEAP_INSERT_NO_LOGICAL as i32);
        pg_sys::heap_insert(table, tuple, command, options, null_mut());
        index::insert(table, &[0], &mut values[..1], &raw mut (*tuple).t_self);
    }
}

/// Passes the rows of some blocks to `visit` in the order of those blocks, until it returns false.
///
/// # Safety
/// The table is one of the same two and is open, and the snapshot is registered.
pub unsafe fn scan(
    table: Relation,
    blocks: RangeInclusive<u32>,
    snapshot: Snapshot,
    mut visit: impl FnMut(HeapTuple) -> bool,
) {
    let mut keys = [pg_sys::ScanKeyData::default(); 2];
    let bounds = [
        (pg_sys::BTGreaterEqualStrategyNumber, pg_sys::F_INT8GE, *blocks.start()),
        (pg_sys::BTLessEqualStrategyNumber, pg_sys::F_INT8LE, *blocks.end()),
    ];
    // SAFETY: the first column is a bigint, and each tuple is pinned until the next one is read.
    unsafe {
        for (key, (strategy, function, block)) in keys.iter_mut().zip(bounds) {
            pg_sys::ScanKeyInit(key, 1, strategy as u16, function.into(), i64::from(block).into());
        }
        let index = index::valid(table, &[0]).expect("the tables of a first pass have an index");
        let scan = pg_sys::systable_beginscan(table, index, true, predicate::untracked(snapshot), 2, keys.as_mut_ptr());
        while predicate::next_tuple(scan, snapshot).is_some_and(&mut visit) {}
        pg_sys::systable_endscan(scan);
    }
}

/// Returns a column of a row, by its number from one.
///
/// # Safety
/// The tuple belongs to the open table, which has the column.
pub unsafe fn column(table: Relation, tuple: HeapTuple, number: i32) -> Option<Datum> {
    let mut is_null = false;
    // SAFETY: the tuple has the table's row type.
    let value = unsafe { pg_sys::heap_getattr(tuple, number, (*table).rd_att, &mut is_null) };
    (!is_null).then_some(value)
}
