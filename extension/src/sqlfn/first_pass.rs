//! The functions behind `sql/tiering/rows/first_pass.sql`. Those that change anything are only for its superuser.

use coldfront_core::sqlstate;
use pgrx::{
    iter::TableIterator,
    name, pg_extern,
    pg_sys::{ItemPointerData, Oid},
};

use super::tier_changes::require_ownership;
use crate::{
    catalog::{row_cutoff::RowCutoff, table::Table},
    delta::hot_rows,
    engine::rowid,
    error::{Error, OrRaise},
    pg::privilege,
    table::first_pass::{copy, new_heap, relations::inconsistent, verification},
};

fn require_superuser() {
    if !privilege::is_superuser() {
        Error::value(sqlstate::INSUFFICIENT_PRIVILEGE, "coldfront: only the archiver may run a first pass").raise();
    }
}

#[pg_extern]
fn _due_share(table: Oid, column: &str, cutoff: &str) -> Option<f64> {
    require_superuser();
    Some(hot_rows::due_share(table, &RowCutoff::of_column(table, column, cutoff)?).or_raise())
}

#[pg_extern]
fn _create_new_heap(table: Oid) -> Oid {
    require_superuser();
    new_heap::create(table)
}

#[pg_extern]
fn _create_counterpart(heap: Oid, original: Oid, name: &str) -> Oid {
    require_superuser();
    new_heap::create_index(heap, original, name)
}

#[pg_extern]
fn _first_pass_basis(table: Oid) -> i64 {
    require_ownership(table);
    new_heap::basis(table)
}

#[pg_extern]
fn _copy_next_blocks(table: Oid, first_block: i64) -> TableIterator<'static, (name!(blocks, i64), name!(added, i64))> {
    require_superuser();
    let step = copy::next_blocks(table, first_block as u32).or_raise();
    TableIterator::once((step.blocks.into(), step.added as i64))
}

#[pg_extern]
fn _copy_changed_blocks(
    table: Oid,
    blocks_max: i64,
) -> TableIterator<'static, (name!(blocks, i64), name!(removed, Vec<String>))> {
    require_superuser();
    let step = copy::changed_blocks(table, blocks_max as usize).or_raise();
    TableIterator::once((step.blocks.into(), step.removed))
}

#[pg_extern]
fn _sum_cold_copies(table: Oid, cutoff: &str) -> bool {
    require_superuser();
    verification::sum_files(table, cutoff).or_raise()
}

/// The rows are named by their `ctid` in the foreign table.
#[pg_extern]
fn _subtract_cold_copies(table: Oid, rows: Vec<ItemPointerData>, hashes: Vec<i64>) {
    require_superuser();
    let rows = rows.into_iter().map(rowid::from_item_pointer).zip(hashes.into_iter().map(i64::cast_unsigned));
    verification::subtract_from_files(table, rows).or_raise();
}

#[pg_extern]
fn _sum_heaps(table: Oid) -> bool {
    require_superuser();
    verification::sum_heaps(table).or_raise()
}

#[pg_extern]
fn _verify_copies(table: Oid, cutoff: &str) -> bool {
    require_superuser();
    verification::compare(table, cutoff).or_raise()
}

#[pg_extern]
fn _announce_new_heap(table: Oid) {
    require_superuser();
    let foreign_table = Table::foreign_table_of(table).ok_or_else(|| inconsistent(table, "it has no cold tier"));
    new_heap::announce(table, foreign_table.or_raise()).or_raise();
}
