//! Statements that PostgreSQL supports on tables but not on views. On a tiered table, those for indexes, statistics,
//! storage, VACUUM and ANALYZE are redirected to the hot table. COMMENT ON TABLE applies to the view.

use pgrx::{is_a, pg_sys};

use super::{
    columns::{hot_name, registered, tiered},
    dispatch::Plan,
};
use crate::pg::{catalog, node};

/// # Safety
/// The plan's statement is a PlannedStmt of a utility statement.
pub unsafe fn redirect(plan: &mut Plan) {
    // SAFETY: the tree is only changed in a copy, because the original may be cached.
    unsafe {
        if !relations((*plan.statement).utilityStmt).iter().any(|range| hot(**range).is_some()) {
            return;
        }
        plan.statement = node::copy(plan.statement);
        for range in relations((*plan.statement).utilityStmt) {
            *range = hot(*range).unwrap_or(*range);
        }
    }
}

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
            || registered(pg_sys::makeRangeVarFromNameList((*original).object.cast()))
                .is_none_or(|(_, by_view)| !by_view)
        {
            return;
        }
        let statement: *mut pg_sys::PlannedStmt = node::copy(plan.statement);
        (*(*statement).utilityStmt.cast::<pg_sys::CommentStmt>()).objtype = pg_sys::ObjectType::OBJECT_VIEW;
        plan.statement = statement;
    }
}

/// Returns the name of the hot table if `range` names the view of a tiered table.
unsafe fn hot(range: *mut pg_sys::RangeVar) -> Option<*mut pg_sys::RangeVar> {
    // SAFETY: `range` comes from a parse tree, so it is null or a valid RangeVar.
    unsafe { tiered(range).and_then(|(entry, by_view)| by_view.then(|| hot_name(&entry, range))) }
}

/// Returns the fields of a statement that name its target tables.
unsafe fn relations<'a>(statement: *mut pg_sys::Node) -> Vec<&'a mut *mut pg_sys::RangeVar> {
    use pg_sys::NodeTag as Tag;
    // SAFETY: the statement is a raw parse tree, and casts follow tag checks.
    unsafe {
        if is_a(statement, Tag::T_IndexStmt) {
            vec![&mut (*statement.cast::<pg_sys::IndexStmt>()).relation]
        } else if is_a(statement, Tag::T_ReindexStmt) {
            vec![&mut (*statement.cast::<pg_sys::ReindexStmt>()).relation]
        } else if is_a(statement, Tag::T_VacuumStmt) {
            let vacuum = statement.cast::<pg_sys::VacuumStmt>();
            node::members::<pg_sys::VacuumRelation>((*vacuum).rels).into_iter().map(|of| &mut (*of).relation).collect()
        } else if is_a(statement, Tag::T_CreateStatsStmt) {
            // The grammar accepts any FROM item here. PostgreSQL later rejects those that are not tables.
            let list = (*statement.cast::<pg_sys::CreateStatsStmt>()).relations;
            let cells = if list.is_null() { 0 } else { (*list).length as usize };
            (0..cells)
                .map(|at| &raw mut (*(*list).elements.add(at)).ptr_value)
                .filter(|cell| is_a((**cell).cast(), Tag::T_RangeVar))
                .map(|cell| &mut *cell.cast())
                .collect()
        } else if is_a(statement, Tag::T_AlterTableStmt) {
            let alter = statement.cast::<pg_sys::AlterTableStmt>();
            match node::members((*alter).cmds).into_iter().all(|command| is_storage(command)) {
                true => vec![&mut (*alter).relation],
                false => Vec::new(),
            }
        } else {
            Vec::new()
        }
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
