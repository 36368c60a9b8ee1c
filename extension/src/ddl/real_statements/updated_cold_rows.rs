//! Drains a table that is tiered by rows before a statement changes its columns.
//!
//! The new version of an updated cold row waits in the hot tier, where a drain finds it through its tombstone. A drain
//! during the statement applies the tombstones but must leave the hot tier alone, so other engines would miss those rows
//! until the next archive pass.

use pgrx::pg_sys::{self, AlterTableType as At};

use crate::{
    catalog::{real_tables, table::Table},
    ddl::{call::call, syntax},
    delta,
    pg::{catalog, locks, privilege, tree::Tree},
};

pub(super) fn drain(alter: Tree<pg_sys::AlterTableStmt>) {
    let changes_columns = |command: Tree<pg_sys::AlterTableCmd>| {
        [At::AT_AddColumn, At::AT_DropColumn, At::AT_AlterColumnType].contains(&command.subtype())
    };
    let table = if alter.cmds().iter().any(changes_columns) { syntax::resolve(alter.relation()) } else { return };
    let hot_tiers = |lock| {
        catalog::with_descendants(table, lock)
            .into_iter()
            .filter(|part| real_tables::is_real_table(*part))
            .filter(|part| Table::of(*part).is_some_and(|found| found.keeps_hot_rows()))
    };
    let is_affected = matches!(catalog::relation_kind(table), b'r' | b'p')
        && privilege::owns_relation(table, privilege::current_user())
        && hot_tiers(pg_sys::NoLock).next().is_some();
    if !is_affected {
        return;
    }
    locks::relation_xact(table);
    for part in hot_tiers(pg_sys::AccessExclusiveLock) {
        let foreign_table = Table::foreign_table_of(part);
        if foreign_table.and_then(delta::of).is_some_and(delta::changes_cold_rows) {
            let query = "SELECT coldfront._lock_to_redefine(coldfront._entry_of($1::pg_catalog.regclass)), \
                                coldfront._drain($2)";
            call::<()>(part, query, &[foreign_table.into()]);
        }
    }
}
