//! Statements that PostgreSQL supports on tables but not on the view of a decoupled table.

use pgrx::pg_sys;

use super::{columns::registered, dispatch::Plan};
use crate::pg::{catalog, node};

/// Rewrites COMMENT ON TABLE for a registered view to COMMENT ON VIEW.
///
/// # Safety
/// The plan's statement is a PlannedStmt with a CommentStmt.
pub unsafe fn comment(plan: &mut Plan) {
    // SAFETY: for a table, `object` is a list of String nodes. Only a copy is modified, because the original may be
    // cached.
    unsafe {
        let original = (*plan.statement).utilityStmt.cast::<pg_sys::CommentStmt>();
        if (*original).objtype != pg_sys::ObjectType::OBJECT_TABLE
            || registered(pg_sys::makeRangeVarFromNameList((*original).object.cast())).is_none()
        {
            return;
        }
        let statement: *mut pg_sys::PlannedStmt = node::copy(plan.statement);
        (*(*statement).utilityStmt.cast::<pg_sys::CommentStmt>()).objtype = pg_sys::ObjectType::OBJECT_VIEW;
        plan.statement = statement;
    }
}

/// Whether a subcommand of ALTER TABLE sets only how a table is stored or analyzed.
///
/// # Safety
/// `command` is an AlterTableCmd from a raw parse tree.
pub(super) unsafe fn is_storage(command: *mut pg_sys::AlterTableCmd) -> bool {
    use pg_sys::AlterTableType as At;
    const VIEW_OPTIONS: [&str; 3] = ["check_option", "security_barrier", "security_invoker"];
    // SAFETY: the definition of SET (…) and RESET (…) is a list of DefElems.
    unsafe {
        match (*command).subtype {
            At::AT_SetStatistics
            | At::AT_SetStorage
            | At::AT_SetCompression
            | At::AT_SetOptions
            | At::AT_ResetOptions
            | At::AT_DropCluster
            | At::AT_DropOids => true,
            At::AT_SetRelOptions | At::AT_ResetRelOptions => node::members::<pg_sys::DefElem>((*command).def.cast())
                .into_iter()
                .all(|option| !VIEW_OPTIONS.contains(&catalog::text((*option).defname).as_str())),
            _ => false,
        }
    }
}
