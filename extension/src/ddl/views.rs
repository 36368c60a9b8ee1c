//! Utility statements on a decoupled table that appears as a view. They run on its base table
//! (`sql/table/base_tables.sql`).

use coldfront_core::sqlstate;
use pgrx::{
    pg_guard,
    pg_sys::{self, AlterTableType as At, NodeTag as Tag, ObjectType, RangeVar},
};

use super::{
    call::call,
    held,
    plan::{Plan, TableToHide},
    syntax,
    view_changes::Pending,
};
use crate::{
    catalog::{installation, table::Table},
    error::{Error, OrRaise},
    legacy::older_views,
    pg::{catalog, locks, privilege, tree::Tree, xact},
    txn,
};

/// These options belong to the view. They have no meaning for a table, which checks the privileges of its user.
pub const OPTIONS: [&str; 3] = ["check_option", "security_barrier", "security_invoker"];

/// Returns the registry entry of the view that a statement names.
pub(super) fn registered<'a>(range: impl Into<Option<Tree<'a, RangeVar>>>) -> Option<Table> {
    Table::find_as(syntax::resolve(range), b"v")
}

/// Locks the relations before the lake, as writers do, so that transactions that have already written can finish.
/// Returns `None` if the view has been dropped or converted meanwhile, and otherwise its base table, if it has one.
fn lock(view: pg_sys::Oid) -> Option<Option<pg_sys::Oid>> {
    installation::check_version().or_raise();
    let entry = held::table(view, pg_sys::AccessExclusiveLock)?;
    let table = older_views::base_table(&entry);
    table.into_iter().chain([entry.cold()]).for_each(locks::relation_xact);
    // A table of the same name in another database shares the next two locks, so their order matters too.
    locks::rows_xact(&entry.iceberg_table, true);
    txn::lock_to_change(&entry.iceberg(), &entry.relation()).or_raise();
    Some(table)
}

/// Locks the view that a statement names. If the user is not its owner, it is left for PostgreSQL to reject.
fn lock_owned(range: Option<Tree<RangeVar>>) -> Option<pg_sys::Oid> {
    let view = syntax::resolve_owned(range);
    Table::find_as(view, b"v").and_then(|_| lock(view)).map(|_| view)
}

pub fn handle(plan: &mut Plan) {
    let statement = plan.utility();
    match statement.tag() {
        Tag::T_AlterTableStmt => {
            let alter = statement.expect_kind::<pg_sys::AlterTableStmt>();
            if alter.cmds().iter().any(needs_table) {
                expose(plan, alter.relation());
            }
        }
        Tag::T_RenameStmt => match statement.expect_kind::<pg_sys::RenameStmt>() {
            rename if rename.rename_type() == ObjectType::OBJECT_TABCONSTRAINT => expose(plan, rename.relation()),
            rename if rename.rename_type() == ObjectType::OBJECT_COLUMN => {
                plan.view = lock_owned(rename.relation()).map(Pending::Names);
            }
            _ => {}
        },
        Tag::T_CommentStmt => {
            let comment = statement.expect_kind::<pg_sys::CommentStmt>();
            if comment.objtype() == ObjectType::OBJECT_TABLE && registered(comment.object().to_range_var()).is_some() {
                let comment = plan.edit::<pg_sys::CommentStmt>();
                // SAFETY: the statement is a private copy, and names a view in the same way as a table.
                unsafe { (*comment.as_ptr()).objtype = ObjectType::OBJECT_VIEW };
            }
        }
        Tag::T_TruncateStmt => before_truncate(plan),
        _ => {}
    }
}

fn needs_table(command: Tree<pg_sys::AlterTableCmd>) -> bool {
    match command.subtype() {
        At::AT_ChangeOwner | At::AT_SetAccessMethod => false,
        At::AT_SetRelOptions | At::AT_ResetRelOptions => {
            command.options().iter().all(|option| !OPTIONS.contains(&option.defname().as_str()))
        }
        _ => true,
    }
}

/// Gives the base table the name of its view until the statement has run.
fn expose(plan: &mut Plan, range: Option<Tree<RangeVar>>) {
    if let Some(view) = lock_owned(range) {
        let (schema, name) = catalog::schema_and_name(view);
        call::<pg_sys::Oid>(view, "SELECT coldfront._expose_base_table($1::pg_catalog.regclass)", &[]);
        let name = plan.statement.builder().range_var(&schema, &name);
        plan.to_hide = Some(TableToHide { name, view: Some(view) });
    }
}

/// Puts a real table behind a view, once the lake has followed its changes.
#[pg_guard]
pub extern "C-unwind" fn hide(to_hide: &TableToHide) {
    let table = syntax::resolve_owned(to_hide.name);
    if Table::find_as(table, b"r").is_none() {
        let message =
            format!("coldfront: cannot change the access method of the view {}", catalog::qualified_name(table));
        let hint = "Run ALTER TABLE … SET ACCESS METHOD iceberg as a separate statement first.";
        Error::refused(sqlstate::FEATURE_NOT_SUPPORTED, message, hint).raise();
    }
    let query = "SELECT coldfront._hide_base_table($1::pg_catalog.regclass, $2::pg_catalog.regclass)";
    xact::with_snapshot(|| call::<()>(table, query, &[to_hide.view.into()]));
}

/// Removes views from a TRUNCATE. Users cannot name their base tables, which are truncated after the other tables.
fn before_truncate(plan: &mut Plan) {
    let original = plan.utility().expect_kind::<pg_sys::TruncateStmt>();
    let (mut views, mut others) = (Vec::new(), Vec::new());
    for range in original.relations() {
        let relation = syntax::resolve(range);
        match Table::find_as(relation, b"vf") {
            None => others.push(range.copy()),
            Some(entry) if relation != entry.view() => Error::refused(
                sqlstate::FEATURE_NOT_SUPPORTED,
                format!("coldfront: cannot truncate the foreign table of {}", entry.relation()),
                "Truncate the table itself.",
            )
            .raise(),
            Some(_) => {
                privilege::require(relation, pg_sys::ACL_TRUNCATE);
                installation::check_version().or_raise();
                call::<()>(
                    relation,
                    "SELECT coldfront._refuse_adopted(coldfront._entry_of($1::pg_catalog.regclass))",
                    &[],
                );
                match lock(relation) {
                    Some(table) => views.extend(table.map(|table| (relation, table))),
                    None => others.push(range.copy()),
                }
            }
        }
    }
    if !views.is_empty() {
        plan.view = Some(Pending::Rows { views, restarts: original.restart_seqs() });
        plan.is_done = others.is_empty();
        let rest = plan.edit::<pg_sys::TruncateStmt>();
        // SAFETY: the statement is a private copy, and keeps some of its names.
        unsafe { (*rest.as_ptr()).relations = rest.builder().list(others).as_ptr() };
    }
}
