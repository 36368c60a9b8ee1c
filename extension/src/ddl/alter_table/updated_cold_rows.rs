//! Drains a table that is tiered by rows before a statement changes its columns.
//!
//! The new version of an updated cold row waits in the hot tier, where a drain finds it through its tombstone. A drain
//! during the statement applies the tombstones but must leave the hot tier alone, so other engines would miss those rows
//! until the next archive pass.

use pgrx::pg_sys::{self, AlterTableType as At};

use crate::{
    catalog::table::Table,
    ddl::{affected_tables, call::call, syntax},
    pg::{locks, tree::Tree},
};

pub(super) fn drain(alter: Tree<pg_sys::AlterTableStmt>) {
    let changes_columns = |command: Tree<pg_sys::AlterTableCmd>| {
        [At::AT_AddColumn, At::AT_DropColumn, At::AT_AlterColumnType].contains(&command.subtype())
    };
    let table = if alter.cmds().iter().any(changes_columns) { syntax::resolve(alter.relation()) } else { return };
    let hot_tiers = |lock| {
        affected_tables::of(table, lock).filter(|part| Table::of(*part).is_some_and(|found| found.keeps_hot_rows()))
    };
    let is_affected = affected_tables::is_own_table(table) && hot_tiers(pg_sys::NoLock).next().is_some();
    if !is_affected {
        return;
    }
    locks::relation_xact(table);
    for part in hot_tiers(pg_sys::AccessExclusiveLock).filter(|part| affected_tables::has_tombstones(*part)) {
        let query = "SELECT coldfront._lock_to_redefine(coldfront._entry_of($1::pg_catalog.regclass)), \
                            coldfront._drain($2)";
        call::<()>(part, query, &[Table::foreign_table_of(part).into()]);
    }
}
