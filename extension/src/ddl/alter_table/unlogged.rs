//! `ALTER TABLE … SET UNLOGGED` turns a decoupled table into a heap table, because a crash cannot empty an Iceberg table.
//! That matches `CREATE UNLOGGED TABLE`, which ignores `default_table_access_method = iceberg`.

use coldfront_core::sqlstate;
use pgrx::pg_sys::{self, AlterTableType as At};

use crate::{
    catalog::table::Table,
    error::Error,
    pg::{catalog, node, tree::Tree},
};

/// Adds SET ACCESS METHOD heap to a statement that makes a real table unlogged. The statement must be a private copy.
pub(super) fn convert_to_heap(table: pg_sys::Oid, alter: Tree<pg_sys::AlterTableStmt>) {
    let has = |kind| alter.cmds().iter().any(|it| it.subtype() == kind);
    if !has(At::AT_SetUnLogged) || has(At::AT_SetAccessMethod) {
        return;
    }
    let Some(entry) = Table::find(table) else { return };
    let name = catalog::qualified_name(entry.view());
    // The history may not fit on the server, and nobody tiers rows that a crash may delete.
    if entry.keeps_hot_rows() || entry.has_hot_table() {
        Error::refused(
            sqlstate::FEATURE_NOT_SUPPORTED,
            format!("coldfront: cannot make tiered table {name} unlogged"),
            "Move its cold rows back with coldfront.untier_table() first. A crash then deletes them too.",
        )
        .raise();
    }
    pgrx::notice!("coldfront: converting {name} to a heap table, because an Iceberg table cannot be unlogged");
    // SAFETY: the command is new, and the statement is a copy.
    unsafe {
        let command = node::make::<pg_sys::AlterTableCmd>();
        ((*command).subtype, (*command).name) = (At::AT_SetAccessMethod, node::c_string("heap"));
        (*alter.as_ptr()).cmds = pg_sys::lappend(alter.cmds().as_ptr(), command.cast());
    }
}
