//! Refuses to change a registered table that is a view. Such a table is read-only, or an earlier release has stored it and
//! it awaits its conversion. PostgreSQL would refuse most of these statements too, but only say that it is a view.

use pgrx::{
    pg_guard,
    pg_sys::{self, AlterTableType as At, NodeTag as Tag, ObjectType, RangeVar},
};

use crate::{
    catalog::{installation, real_tables, table::Table},
    ddl::{call::call, plan::Plan, syntax, targets},
    error::OrRaise,
    pg::{config, privilege, tree::Tree},
    table,
};

/// The options that belong to the view, and not to its rows.
const OPTIONS: [&str; 3] = ["check_option", "security_barrier", "security_invoker"];

/// Returns the registry entry of the view that a statement names.
pub fn registered<'a>(range: impl Into<Option<Tree<'a, RangeVar>>>) -> Option<Table> {
    Table::find_as(syntax::resolve(range), b"v")
}

pub fn handle(plan: &mut Plan) {
    let statement = plan.utility();
    // A dump and pg_upgrade build the view and its parts with these statements.
    if !(table::is_loading_dump() || config::is_binary_upgrade() || statement.is::<pg_sys::GrantStmt>()) {
        let bases = targets::of(statement).into_iter().filter(|target| real_tables::is_base_table(*target));
        bases.filter_map(Table::find).for_each(|table| table.require_converted().or_raise());
    }
    for (name, right) in changed(statement) {
        let Some(table) = registered(name) else { continue };
        let is_owner = privilege::owns_relation(table.view(), privilege::current_user());
        if is_owner || right.is_some_and(|right| privilege::has(table.view(), right)) {
            installation::check_version().and_then(|()| table.require_converted()).or_raise();
            let refuse = "SELECT coldfront._refuse_adopted(coldfront._entry_of($1::pg_catalog.regclass))";
            call::<()>(table.view(), refuse, &[]);
        }
    }
    if let Some(comment) = statement.downcast::<pg_sys::CommentStmt>()
        && comment.objtype() == ObjectType::OBJECT_TABLE
        && registered(comment.object().to_range_var()).is_some()
    {
        let comment = plan.edit::<pg_sys::CommentStmt>();
        // SAFETY: the statement is a private copy, and names a view in the same way as a table.
        unsafe { (*comment.as_ptr()).objtype = ObjectType::OBJECT_VIEW };
    }
}

/// Returns the relations whose rows or columns a statement changes, each with the privilege that can replace ownership.
fn changed(statement: Tree<'_>) -> Vec<(Tree<'_, RangeVar>, Option<u32>)> {
    let (names, right) = match statement.tag() {
        // The restore of a view sets its defaults.
        Tag::T_AlterTableStmt
            if let alter = statement.expect_kind::<pg_sys::AlterTableStmt>()
                && !(table::is_loading_dump() || config::is_binary_upgrade())
                && alter.cmds().iter().any(changes_table) =>
        {
            (Vec::from_iter(alter.relation()), None)
        }
        Tag::T_RenameStmt
            if let rename = statement.expect_kind::<pg_sys::RenameStmt>()
                && [ObjectType::OBJECT_COLUMN, ObjectType::OBJECT_TABCONSTRAINT].contains(&rename.rename_type()) =>
        {
            (Vec::from_iter(rename.relation()), None)
        }
        Tag::T_DropStmt
            if let drop = statement.expect_kind::<pg_sys::DropStmt>()
                && drop.remove_type() == ObjectType::OBJECT_TABLE =>
        {
            (drop.objects().iter().map(|name| name.to_range_var()).collect(), None)
        }
        Tag::T_TruncateStmt => {
            (statement.expect_kind::<pg_sys::TruncateStmt>().relations().to_vec(), Some(pg_sys::ACL_TRUNCATE))
        }
        Tag::T_CopyStmt
            if let copy = statement.expect_kind::<pg_sys::CopyStmt>()
                && copy.is_from() =>
        {
            (Vec::from_iter(copy.relation()), Some(pg_sys::ACL_INSERT))
        }
        _ => (Vec::new(), None),
    };
    names.into_iter().map(|name| (name, right)).collect()
}

fn changes_table(command: Tree<pg_sys::AlterTableCmd>) -> bool {
    match command.subtype() {
        At::AT_ChangeOwner => false,
        At::AT_SetRelOptions | At::AT_ResetRelOptions => {
            command.options().iter().all(|option| !OPTIONS.contains(&option.defname().as_str()))
        }
        _ => true,
    }
}

/// A cheap test of whether a statement writes to a view.
pub fn is_target(query: Tree<pg_sys::Query>) -> bool {
    query.result_relation() != 0 && query.entry(query.result_relation()).relkind() == b'v'
}

/// Rejects a write that needs the conversion, before the rewriter gives a misleading reason.
#[pg_guard]
pub extern "C-unwind" fn before_write(query: Tree<pg_sys::Query>) {
    if installation::is_present()
        && let Some(table) = Table::of(query.entry(query.result_relation()).relid())
    {
        table.require_real_table().or_raise();
    }
}
