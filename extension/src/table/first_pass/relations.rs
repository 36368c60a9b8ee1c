//! The tables that a first pass keeps in the schema `coldfront_archive`. `sql/tiering/rows/first_pass.sql` creates and
//! drops them.

use std::ops::RangeInclusive;

use coldfront_core::sqlstate;
use pgrx::pg_sys::{self, Oid};

use crate::{
    error::{Error, Result},
    pg::{
        catalog,
        handles::{Field, OpenRel, Rel, Snapshot, Tuple},
        index,
        scans::{Key, KeyScan},
        xact,
    },
};

pub const SCHEMA: &str = "coldfront_archive";
/// The log of [`super::capture`].
pub const CHANGES: &str = "changes";
/// The table of [`super::block_map`].
pub const BLOCK_MAPS: &str = "places";
/// The new heap.
pub const HOT: &str = "hot";
/// The table of [`super::verification`].
pub const SUMS: &str = "sums";

pub fn name(kind: &str, table: Oid) -> String {
    format!("{kind}_{}", table.to_u32())
}

pub fn find(kind: &str, table: Oid) -> Option<Oid> {
    Some(catalog::relation_oid(SCHEMA, &name(kind, table))).filter(|oid| *oid != 0).map(Into::into)
}

/// Opens one of these tables for a step.
pub fn open(kind: &str, table: Oid) -> Result<OpenRel> {
    let found = find(kind, table).ok_or_else(|| inconsistent(table, "its tables are missing"))?;
    Ok(OpenRel::table(found, pg_sys::RowExclusiveLock))
}

/// Returns the error after which the caller discards the copies.
pub fn inconsistent(table: Oid, why: &str) -> Error {
    let message = format!("coldfront: the copy of {} does not match the table: {why}", catalog::qualified_name(table));
    Error::refused(sqlstate::DATA_CORRUPTED, message, "No row was changed. The first pass begins again.")
}

/// Inserts a row into one of the tables whose first column is a block, and indexes it. Logical decoding does not see it.
pub fn insert(table: Rel<'_>, fields: &[Field]) {
    let row = table.insert_tuple(fields, xact::writing_command(), pg_sys::HEAP_INSERT_NO_LOGICAL);
    index::insert(table, &[0], row);
}

/// Passes the rows of some blocks to `visit` in the order of those blocks, until it returns false.
pub fn scan(
    table: Rel<'_>,
    blocks: RangeInclusive<impl Into<i64> + Copy>,
    snapshot: Snapshot<'_>,
    mut visit: impl FnMut(Tuple<'_>) -> bool,
) {
    let keys = [Key::bigint_at_least(1, (*blocks.start()).into()), Key::bigint_at_most(1, (*blocks.end()).into())];
    let index = index::valid(table, &[0]).expect("the tables of a first pass have an index");
    let mut scan = KeyScan::untracked(table, Some(index), snapshot, &keys);
    while scan.next().is_some_and(&mut visit) {}
}
