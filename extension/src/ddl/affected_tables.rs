//! Finds the real tables that a statement on a table or on its partitions affects, before PostgreSQL has locked them.

use pgrx::pg_sys;

use super::syntax;
use crate::{
    catalog::{real_tables, table::Table},
    delta::{self, bulk},
    error::OrRaise,
    pg::{catalog, privilege, tree::Tree, xact},
};

/// Returns the real tables among a table and its descendants.
pub(super) fn of(table: pg_sys::Oid, lock: u32) -> impl Iterator<Item = pg_sys::Oid> {
    catalog::with_descendants(table, lock).into_iter().filter(|part| real_tables::is_real_table(*part))
}

/// Whether a relation is a plain or partitioned table of the user. Only then may it be locked ahead of the statement.
pub(super) fn is_own_table(relation: pg_sys::Oid) -> bool {
    matches!(catalog::relation_kind(relation), b'r' | b'p')
        && privilege::owns_relation(relation, privilege::current_user())
}

pub(super) fn has_tombstones(part: pg_sys::Oid) -> bool {
    Table::foreign_table_of(part).and_then(delta::of).is_some_and(delta::changes_cold_rows)
}

/// Returns the real table that a statement names, if the user owns it.
pub fn owned(range: Option<Tree<pg_sys::RangeVar>>) -> Option<pg_sys::Oid> {
    let table = syntax::resolve(range);
    (real_tables::is_real_table(table) && privilege::owns_relation(table, privilege::current_user())).then_some(table)
}

/// A pending bulk write has neither index entries nor new columns.
pub(super) fn settle_bulk_writes(range: Option<Tree<pg_sys::RangeVar>>) {
    let table = if bulk::has_pending() { syntax::resolve(range) } else { return };
    if matches!(catalog::relation_kind(table), b'r' | b'p') {
        for delta in of(table, pg_sys::NoLock).filter_map(Table::foreign_table_of).filter_map(delta::of) {
            xact::with_snapshot(|| bulk::settle(delta)).or_raise();
        }
    }
}
