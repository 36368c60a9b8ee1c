//! ALTER TABLE, RENAME COLUMN and TRUNCATE on a decoupled table, which PostgreSQL sees as a view.
//!
//! ALTER TABLE runs on the table's *shape*, an empty temporary table with the same columns and constraints, so that it
//! has its usual semantics. The result is then applied to the Iceberg table, the foreign table and the view
//! (`sql/71_iceberg_columns.sql`).

use std::ffi::CStr;

use coldfront_core::sqlstate;
use pgrx::{Spi, pg_sys};

use super::{
    columns::{lock_for_ddl, propagate_constraints, registered},
    dispatch::Plan,
    guard,
};
use crate::{
    catalog::registry,
    delta::{self, stale_snapshot},
    error::{Error, OrRaise},
    pg::{catalog, locks, node, privilege},
};

/// Work that remains after the statement has run.
pub enum Pending {
    /// The shape was altered. `path` is the table's write path before the statement.
    Columns { entry: registry::Entry, shape: pg_sys::Oid, path: &'static str },
    /// A column of the view was renamed.
    Names(registry::Entry),
    /// These tables are to be truncated. `restart` is set for RESTART IDENTITY.
    Rows { entries: Vec<registry::Entry>, restart: bool },
}

/// Redirects the statement to the table's shape. If the user is not the owner, it is left for PostgreSQL to reject.
///
/// # Safety
/// The plan's statement is a PlannedStmt with an AlterTableStmt.
pub(super) unsafe fn before_alter(plan: &mut Plan, entry: registry::Entry) {
    if !lock_for_ddl(&entry).or_raise() {
        return;
    }
    // SAFETY: the plan's utility statement is an AlterTableStmt.
    if unsafe { adds_foreign_key((*plan.statement).utilityStmt.cast()) } {
        // PostgreSQL's own error would be misleading, because the shape is a temporary table.
        let arguments = [entry.schema.as_str().into(), entry.table.as_str().into(), "a foreign key".into()];
        Spi::run_with_args(include_str!("../../sql/query/refuse_part.sql"), &arguments)
            .map_err(|e| failed(&entry, &e))
            .or_raise();
    }
    // SAFETY: a copy is changed, because the original may be cached.
    unsafe {
        plan.statement = node::copy(plan.statement);
        let alter = (*plan.statement).utilityStmt.cast::<pg_sys::AlterTableStmt>();
        (*alter).relation = create_shape(plan, entry);
        (*alter).objtype = pg_sys::ObjectType::OBJECT_TABLE;
    }
}

/// Creates the shape, arranges for its changes to be applied to the relation, and returns its name.
fn create_shape(plan: &mut Plan, entry: registry::Entry) -> *mut pg_sys::RangeVar {
    let path = if delta::of(entry.cold()).is_some() { "wal" } else { "lake" };
    let names = [entry.schema.as_str().into(), entry.table.as_str().into()];
    let query = include_str!("../../sql/query/make_shape.sql");
    let shape = guard::while_suspended(|| {
        privilege::as_bootstrap_superuser(|| Spi::get_one_with_args::<pg_sys::Oid>(query, &names))
    })
    .map_err(|e| failed(&entry, &e))
    .or_raise()
    .unwrap_or(pg_sys::InvalidOid);
    plan.shape = Some(Pending::Columns { entry, shape, path });
    // SAFETY: both names are palloc'd C strings.
    unsafe { pg_sys::makeRangeVar(node::c_string("pg_temp"), node::c_string(&catalog::schema_and_name(shape).1), -1) }
}

/// Whether a statement adds a foreign key, as a table constraint or on a new column.
unsafe fn adds_foreign_key(statement: *mut pg_sys::AlterTableStmt) -> bool {
    use pg_sys::AlterTableType as At;
    // SAFETY: the subtype determines whether `def` is a ColumnDef or a Constraint.
    unsafe {
        let is_foreign_key =
            |constraint: *mut pg_sys::Constraint| (*constraint).contype == pg_sys::ConstrType::CONSTR_FOREIGN;
        let relation = catalog::resolve((*statement).relation);
        node::members::<pg_sys::AlterTableCmd>((*statement).cmds).into_iter().any(|command| match (*command).subtype {
            At::AT_AddConstraint => is_foreign_key((*command).def.cast()),
            At::AT_AddColumn => {
                let column = (*command).def.cast::<pg_sys::ColumnDef>();
                let exists = || catalog::column_number(relation, CStr::from_ptr((*column).colname)).is_some();
                node::members((*column).constraints).into_iter().any(is_foreign_key)
                    && !((*command).missing_ok && exists())
            }
            _ => false,
        })
    }
}

/// Handles RENAME COLUMN, which runs on the view, and RENAME CONSTRAINT, which runs on the shape. Returns false for any
/// other rename.
///
/// # Safety
/// The plan's statement is a PlannedStmt with a RenameStmt.
pub unsafe fn before_rename(plan: &mut Plan) -> bool {
    // SAFETY: the relation is null or a RangeVar.
    unsafe {
        let rename = (*plan.statement).utilityStmt.cast::<pg_sys::RenameStmt>();
        if (*rename).renameType == pg_sys::ObjectType::OBJECT_TABCONSTRAINT
            && let Some(entry) = registered((*rename).relation)
            && entry.hot_table.is_none()
            && lock_for_ddl(&entry).or_raise()
        {
            plan.statement = node::copy(plan.statement);
            let rename = (*plan.statement).utilityStmt.cast::<pg_sys::RenameStmt>();
            (*rename).relation = create_shape(plan, entry);
            return true;
        }
        if (*rename).renameType != pg_sys::ObjectType::OBJECT_COLUMN {
            return false;
        }
        let Some(entry) = registered((*rename).relation) else { return false };
        if lock_for_ddl(&entry).or_raise() {
            plan.shape = Some(Pending::Names(entry));
        }
        true
    }
}

/// Removes decoupled tables from a TRUNCATE, to be truncated after PostgreSQL has processed the remaining tables.
///
/// # Safety
/// The plan's statement is a PlannedStmt with a TruncateStmt.
pub unsafe fn before_truncate(plan: &mut Plan) {
    // SAFETY: relations is a list of RangeVars; the tree is only changed in a copy.
    unsafe {
        let original = (*plan.statement).utilityStmt.cast::<pg_sys::TruncateStmt>();
        let (mut entries, mut others) = (Vec::new(), Vec::new());
        for range in node::members::<pg_sys::RangeVar>((*original).relations) {
            let relation = catalog::resolve(range);
            let Some(entry) = registry::find(relation).filter(|_| catalog::relation_kind(relation) != b'p') else {
                others.push(node::copy(range));
                continue;
            };
            if catalog::relation_kind(relation) != b'v' || entry.hot_table.is_some() {
                Error::refused(
                    sqlstate::FEATURE_NOT_SUPPORTED,
                    format!("coldfront: cannot truncate {}, because its rows are stored in Iceberg", entry.relation()),
                    "Use DELETE to remove rows, or coldfront.drop_iceberg_table() to remove the table.",
                )
                .raise();
            }
            privilege::require(relation, pg_sys::ACL_TRUNCATE);
            locks::relation_xact(relation);
            entries.push(entry);
        }
        if entries.is_empty() {
            return;
        }
        let restart = (*original).restart_seqs;
        plan.is_done = others.is_empty();
        if !plan.is_done {
            let statement: *mut pg_sys::PlannedStmt = node::copy(plan.statement);
            (*(*statement).utilityStmt.cast::<pg_sys::TruncateStmt>()).relations = node::list(others);
            plan.statement = statement;
        }
        plan.shape = Some(Pending::Rows { entries, restart });
    }
}

impl Pending {
    pub fn propagate(&self) {
        match self {
            Self::Columns { entry, shape, path } => propagate_shape(entry, *shape, path),
            Self::Names(entry) => {
                let names = [entry.schema.as_str().into(), entry.table.as_str().into()];
                as_superuser(entry, include_str!("../../sql/query/mirror_names.sql"), &names);
            }
            Self::Rows { entries, restart } => {
                for entry in entries {
                    // Deleting only the rows that an older snapshot sees would leave the newer ones.
                    locks::relation_xact(entry.cold());
                    stale_snapshot::refuse_stale_lake(entry.cold()).or_raise();
                    let arguments = [entry.schema.as_str().into(), entry.table.as_str().into(), (*restart).into()];
                    as_superuser(entry, include_str!("../../sql/query/truncate.sql"), &arguments);
                }
            }
        }
    }
}

fn propagate_shape(entry: &registry::Entry, shape: pg_sys::Oid, path: &str) {
    let (schema, table) = (entry.schema.as_str(), entry.table.as_str());
    let query = include_str!("../../sql/query/mirror_shape.sql");
    let arguments = [schema.into(), table.into(), shape.into()];
    let mirror = || Spi::get_one_with_args::<String>(query, &arguments);
    let fill =
        guard::while_suspended(|| privilege::as_bootstrap_superuser(mirror)).map_err(|e| failed(entry, &e)).or_raise();
    if let Some(fill) = fill {
        stale_snapshot::refuse_stale_snapshot(entry.cold()).or_raise();
        // This evaluates user expressions, so it runs as the current user and with the guards enabled.
        Spi::run(&fill).map_err(|e| failed(entry, &e)).or_raise();
    }
    propagate_constraints(entry, shape).map_err(|e| failed(entry, &e)).or_raise();
    let arguments = [schema.into(), table.into(), shape.into(), path.into()];
    as_superuser(entry, include_str!("../../sql/query/end_shape.sql"), &arguments);
}

fn as_superuser(entry: &registry::Entry, query: &str, arguments: &[pgrx::datum::DatumWithOid]) {
    guard::while_suspended(|| privilege::as_bootstrap_superuser(|| Spi::run_with_args(query, arguments)))
        .map_err(|e| failed(entry, &e))
        .or_raise();
}

fn failed(entry: &registry::Entry, error: &pgrx::spi::Error) -> Error {
    Error::value(sqlstate::INTERNAL, format!("coldfront: could not alter table {}: {error}", entry.relation()))
}
