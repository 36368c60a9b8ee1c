//! Finds the real tables that a statement on a table or on its partitions affects, before PostgreSQL has locked them.

use pgrx::pg_sys;

use crate::{
    catalog::{real_tables, table::Table},
    delta,
    pg::{catalog, privilege},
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
