//! OWNER TO on a read-only or a tiered table, whose other parts must follow.

use pgrx::pg_sys;

use crate::{
    catalog::table::Table,
    ddl::{call::call, name_locks, syntax},
    pg::tree::Tree,
};

/// A part of a registered relation that is getting a new owner.
pub struct NewOwner {
    relation: pg_sys::Oid,
}

impl NewOwner {
    pub fn of(statement: Tree<pg_sys::AlterTableStmt>) -> Option<Self> {
        statement.cmds().iter().find(|command| command.subtype() == pg_sys::AlterTableType::AT_ChangeOwner)?;
        let relation = syntax::resolve_owned(statement.relation());
        Table::find_as(relation, b"vfp").map(|_| Self { relation })
    }

    /// Gives the other parts the same owner.
    pub fn propagate(&self) {
        let Some(entry) = name_locks::table(self.relation, pg_sys::AccessExclusiveLock) else { return };
        let names = [entry.schema.as_str().into(), entry.table.as_str().into()];
        call::<()>(self.relation, "SELECT coldfront._mirror_owner($2, $3, $1::pg_catalog.regclass)", &names);
    }
}
