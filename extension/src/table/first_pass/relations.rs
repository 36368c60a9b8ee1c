//! The tables that a first pass keeps in the schema `coldfront_archive`. `sql/tiering/first_pass.sql` creates and drops them.

use std::ops::RangeInclusive;

use pgrx::pg_sys::{self, Oid};

use crate::pg::{
    catalog,
    handles::{Field, Rel, Snapshot, Tuple},
    index,
    scans::{Key, KeyScan},
    xact,
};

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
pub fn insert(table: Rel<'_>, fields: &[Field]) {
    let row = table.insert_tuple(fields, xact::writing_command(), pg_sys::HEAP_INSERT_NO_LOGICAL);
    index::insert(table, &[0], row);
}

/// Passes the rows of some blocks to `visit` in the order of those blocks, until it returns false.
pub fn scan(
    table: Rel<'_>,
    blocks: RangeInclusive<u32>,
    snapshot: Snapshot<'_>,
    mut visit: impl FnMut(Tuple<'_>) -> bool,
) {
    let keys = [Key::bigint_at_least(1, (*blocks.start()).into()), Key::bigint_at_most(1, (*blocks.end()).into())];
    let index = index::valid(table, &[0]).expect("the tables of a first pass have an index");
    let mut scan = KeyScan::untracked(table, Some(index), snapshot, &keys);
    while scan.next().is_some_and(&mut visit) {}
}
