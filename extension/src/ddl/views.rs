//! Utility statements on a decoupled table that appears as a view. They run on its base table
//! (`sql/table/base_tables.sql`).

use coldfront_core::sqlstate;
use pgrx::{
    pg_guard,
    pg_sys::{self, AlterTableType as At, NodeTag as Tag, ObjectType, RangeVar},
};

use super::{
    call::call,
    plan::{Plan, edit},
    view_changes::Pending,
};
use crate::{
    catalog::{extension_version, table::Table},
    error::{Error, OrRaise},
    legacy::older_views,
    pg::{catalog, locks, node, privilege, xact},
    txn,
};

/// These options belong to the view. They have no meaning for a table, which checks the privileges of its user.
pub const OPTIONS: [&str; 3] = ["check_option", "security_barrier", "security_invoker"];

/// Returns the registry entry of the view that a statement names.
///
/// # Safety
/// `range` is null or a valid RangeVar.
pub(super) unsafe fn registered(range: *mut RangeVar) -> Option<Table> {
    // SAFETY: `range` is null or a valid RangeVar.
    Table::find_as(unsafe { catalog::resolve(range) }, b"v")
}

/// Locks the relations before the lake, as writers do, so that transactions that have already written can finish.
fn lock(entry: &Table) -> Option<pg_sys::Oid> {
    extension_version::check().or_raise();
    locks::relation_xact(entry.view());
    let table = older_views::base_table(entry);
    table.into_iter().chain([entry.cold()]).for_each(locks::relation_xact);
    // A table of the same name in another database shares the next two locks, so their order matters too.
    locks::rows_xact(&entry.iceberg_table, true);
    txn::lock_to_change(&entry.iceberg(), &entry.relation()).or_raise();
    table
}

/// Locks the view that a statement names. If the user is not its owner, it is left for PostgreSQL to reject.
unsafe fn lock_owned(range: *mut RangeVar) -> Option<Table> {
    // SAFETY: `range` is null or a valid RangeVar.
    let entry = unsafe { registered(range) }?;
    privilege::owns_relation(entry.view(), privilege::current_user()).then(|| lock(&entry))?;
    Some(entry)
}

/// # Safety
/// The plan's statement is a PlannedStmt with a utility statement.
pub unsafe fn handle(plan: &mut Plan) {
    // SAFETY: each cast follows a check of the tag, and the object type tells how an object is named.
    unsafe {
        let statement = (*plan.statement).utilityStmt;
        match (*statement).type_ {
            Tag::T_AlterTableStmt => {
                let alter = &*statement.cast::<pg_sys::AlterTableStmt>();
                if node::members(alter.cmds).into_iter().any(|command| needs_table(command)) {
                    expose(plan, alter.relation);
                }
            }
            Tag::T_RenameStmt => match &*statement.cast::<pg_sys::RenameStmt>() {
                rename if rename.renameType == ObjectType::OBJECT_TABCONSTRAINT => expose(plan, rename.relation),
                rename if rename.renameType == ObjectType::OBJECT_COLUMN => {
                    plan.view = lock_owned(rename.relation).map(|entry| Pending::Names(entry.view()));
                }
                _ => {}
            },
            Tag::T_CommentStmt => {
                let comment = &*statement.cast::<pg_sys::CommentStmt>();
                if comment.objtype == ObjectType::OBJECT_TABLE
                    && registered(pg_sys::makeRangeVarFromNameList(comment.object.cast())).is_some()
                {
                    edit::<pg_sys::CommentStmt>(plan).objtype = ObjectType::OBJECT_VIEW;
                }
            }
            Tag::T_TruncateStmt => before_truncate(plan),
            _ => {}
        }
    }
}

unsafe fn needs_table(command: *mut pg_sys::AlterTableCmd) -> bool {
    // SAFETY: the definition of SET (…) and RESET (…) is a list of DefElems.
    unsafe {
        match (*command).subtype {
            At::AT_ChangeOwner | At::AT_SetAccessMethod => false,
            At::AT_SetRelOptions | At::AT_ResetRelOptions => node::members::<pg_sys::DefElem>((*command).def.cast())
                .into_iter()
                .all(|option| !OPTIONS.contains(&catalog::text((*option).defname).as_str())),
            _ => true,
        }
    }
}

/// Gives the base table the name of its view until the statement has run.
unsafe fn expose(plan: &mut Plan, range: *mut RangeVar) {
    // SAFETY: `range` is a RangeVar, and the new one gets palloc'd names.
    unsafe {
        if let Some(entry) = lock_owned(range) {
            call::<pg_sys::Oid>(entry.view(), "SELECT coldfront._expose_base_table($1::pg_catalog.regclass)", &[]);
            plan.to_hide = pg_sys::makeRangeVar(node::c_string(&entry.schema), node::c_string(&entry.table), -1);
        }
    }
}

/// Puts a real table behind a view, once the lake has followed its changes.
#[pg_guard]
pub unsafe extern "C-unwind" fn hide(range: *mut RangeVar) {
    // SAFETY: the RangeVar belongs to the statement's memory context, which still exists.
    let table = unsafe { catalog::resolve(range) };
    if Table::find_as(table, b"r").is_none() {
        let message =
            format!("coldfront: cannot change the access method of the view {}", catalog::qualified_name(table));
        let hint = "Run ALTER TABLE … SET ACCESS METHOD iceberg as a separate statement first.";
        Error::refused(sqlstate::FEATURE_NOT_SUPPORTED, message, hint).raise();
    }
    xact::with_snapshot(|| call::<()>(table, "SELECT coldfront._hide_base_table($1::pg_catalog.regclass)", &[]));
}

/// Removes views from a TRUNCATE. Users cannot name their base tables, which are truncated after the other tables.
unsafe fn before_truncate(plan: &mut Plan) {
    // SAFETY: the statement is a TruncateStmt, whose relations are RangeVars. It is changed only in a copy.
    unsafe {
        let original = &*(*plan.statement).utilityStmt.cast::<pg_sys::TruncateStmt>();
        let (mut views, mut others) = (Vec::new(), Vec::new());
        for range in node::members::<RangeVar>(original.relations) {
            let relation = catalog::resolve(range);
            match Table::find_as(relation, b"vf") {
                None => others.push(node::copy(range)),
                Some(entry) if relation != entry.view() => Error::refused(
                    sqlstate::FEATURE_NOT_SUPPORTED,
                    format!("coldfront: cannot truncate the foreign table of {}", entry.relation()),
                    "Truncate the table itself.",
                )
                .raise(),
                Some(entry) => {
                    privilege::require(relation, pg_sys::ACL_TRUNCATE);
                    extension_version::check().or_raise();
                    call::<()>(
                        relation,
                        "SELECT coldfront._refuse_adopted(coldfront._entry_of($1::pg_catalog.regclass))",
                        &[],
                    );
                    views.extend(lock(&entry).map(|table| (relation, table)));
                }
            }
        }
        if !views.is_empty() {
            plan.view = Some(Pending::Rows { views, restarts: original.restart_seqs });
            plan.is_done = others.is_empty();
            edit::<pg_sys::TruncateStmt>(plan).relations = node::list(others);
        }
    }
}
