//! The utility statements that concern rollups: those that could show [hidden](crate::rollup::access) stored rows, and those
//! that the triggers of a rollup would obstruct.

use pgrx::pg_sys::{self, AlterTableType as At, Node, NodeTag as Tag, RangeVar};

use super::plan::{Plan, edit};
use crate::{
    pg::{catalog, locks, node, privilege, xact},
    rollup::{access, registry, triggers},
    table,
};

/// # Safety
/// The plan's statement is a PlannedStmt with a utility statement.
pub unsafe fn handle(plan: &mut Plan) {
    if !registry::may_have_any() {
        return;
    }
    // SAFETY: each handler is called for its kind of statement.
    unsafe {
        let statement = (*plan.statement).utilityStmt;
        refuse_hidden(statement);
        match (*statement).type_ {
            Tag::T_AlterTableStmt => spare_triggers(plan),
            Tag::T_CopyStmt => copy_statistics_as_query(plan),
            _ => {}
        }
    }
}

unsafe fn spare_triggers(plan: &mut Plan) {
    // SAFETY: the statement is an AlterTableStmt, which is changed only in a copy.
    unsafe {
        let alter = &*(*plan.statement).utilityStmt.cast::<pg_sys::AlterTableStmt>();
        let table = catalog::resolve(alter.relation);
        if !(matches!(catalog::relation_kind(table), b'r' | b'p')
            && privilege::owns_relation(table, privilege::current_user()))
        {
            return;
        }
        for (at, command) in node::members::<pg_sys::AlterTableCmd>(alter.cmds).into_iter().enumerate() {
            let replacement = match (*command).subtype {
                At::AT_DisableTrigAll => At::AT_DisableTrigUser,
                At::AT_EnableTrigAll => At::AT_EnableTrigUser,
                At::AT_AlterColumnType => {
                    release_column(table, std::ffi::CStr::from_ptr((*command).name));
                    continue;
                }
                _ => continue,
            };
            // Only a superuser may switch an internal trigger, and without a rollup this table would have none.
            if !privilege::is_superuser() && triggers::are_all_internal_ones(table) {
                let commands = edit::<pg_sys::AlterTableStmt>(plan).cmds;
                (*node::members::<pg_sys::AlterTableCmd>(commands)[at]).subtype = replacement;
            }
        }
    }
}

/// Drops the triggers on a column whose type is about to change. A detached partition still has them. If the table is still
/// read by their rollup, its view makes the statement fail.
fn release_column(table: pg_sys::Oid, column: &std::ffi::CStr) {
    for member in catalog::with_descendants(table, pg_sys::NoLock) {
        let find =
            || catalog::column_number(member, column).map(|it| triggers::of_column(member, it)).unwrap_or_default();
        if !find().is_empty() {
            [table, member].into_iter().for_each(locks::relation_xact);
            xact::with_snapshot(|| find().into_iter().for_each(triggers::remove));
            xact::see_last_command();
        }
    }
}

/// COPY of a table bypasses the planner, which hides the statistics of stored rows.
unsafe fn copy_statistics_as_query(plan: &mut Plan) {
    // SAFETY: the statement is a CopyStmt, whose columns are String nodes.
    unsafe {
        let copy = &*(*plan.statement).utilityStmt.cast::<pg_sys::CopyStmt>();
        let table = catalog::resolve(copy.relation);
        if copy.is_from || !access::has_statistics(table) || privilege::is_superuser() {
            return;
        }
        let names = node::members::<pg_sys::String>(copy.attlist).into_iter();
        let names: Vec<_> = names.map(|name| coldfront_core::quote::ident(&catalog::text((*name).sval))).collect();
        let columns = if names.is_empty() { "*".to_owned() } else { names.join(", ") };
        super::copy::use_query(
            plan,
            &format!("SELECT {columns} FROM pg_catalog.{}", catalog::schema_and_name(table).1),
        );
    }
}

/// Refuses DDL on stored rows to an owner from whom they are hidden. An index, a constraint, a parent table or a publication
/// would show them.
///
/// # Safety
/// The statement is a valid raw parse tree.
unsafe fn refuse_hidden(statement: *mut Node) {
    // SAFETY: the names belong to the statement.
    unsafe {
        for name in subjects(statement).into_iter().filter(|name| !name.is_null()) {
            let mut relation = catalog::resolve(name);
            // The rule of the view says which columns of the source the rows come from.
            if matches!((*statement).type_, Tag::T_ViewStmt | Tag::T_RuleStmt) {
                relation = registry::entry(|rollup| rollup.view == relation).map_or(relation, |rollup| rollup.stored);
            }
            // A restore can create indexes as their owner, and grants privileges last.
            if let Some(error) = access::denial(relation, privilege::current_user())
                && !(table::is_loading_dump() && pg_sys::superuser_arg(pg_sys::GetAuthenticatedUserId()))
            {
                error.raise();
            }
        }
    }
}

/// Returns the relations whose rows a statement, or a part of one, can examine or pass on.
unsafe fn subjects(part: *mut Node) -> Vec<*mut RangeVar> {
    // SAFETY: each cast follows a check of the tag, and the lists hold nodes.
    unsafe {
        let each = |list| node::members::<Node>(list).into_iter().flat_map(|it| subjects(it)).collect::<Vec<_>>();
        match part.as_ref().map_or(Tag::T_Invalid, |part| part.type_) {
            Tag::T_RangeVar => vec![part.cast()],
            Tag::T_AlterTableStmt => {
                let alter = &*part.cast::<pg_sys::AlterTableStmt>();
                [vec![alter.relation], each(alter.cmds)].concat()
            }
            Tag::T_AlterTableCmd => subjects((*part.cast::<pg_sys::AlterTableCmd>()).def),
            Tag::T_PartitionCmd => vec![(*part.cast::<pg_sys::PartitionCmd>()).name],
            Tag::T_IndexStmt => vec![(*part.cast::<pg_sys::IndexStmt>()).relation],
            Tag::T_CreateStatsStmt => each((*part.cast::<pg_sys::CreateStatsStmt>()).relations),
            Tag::T_CreateTrigStmt => vec![(*part.cast::<pg_sys::CreateTrigStmt>()).relation],
            Tag::T_CreatePolicyStmt => vec![(*part.cast::<pg_sys::CreatePolicyStmt>()).table],
            Tag::T_RuleStmt => vec![(*part.cast::<pg_sys::RuleStmt>()).relation],
            Tag::T_ViewStmt => {
                let view = &*part.cast::<pg_sys::ViewStmt>();
                view.replace.then_some(view.view).into_iter().collect()
            }
            Tag::T_CreatePublicationStmt => each((*part.cast::<pg_sys::CreatePublicationStmt>()).pubobjects),
            Tag::T_AlterPublicationStmt => each((*part.cast::<pg_sys::AlterPublicationStmt>()).pubobjects),
            Tag::T_PublicationObjSpec => subjects((*part.cast::<pg_sys::PublicationObjSpec>()).pubtable.cast()),
            Tag::T_PublicationTable => vec![(*part.cast::<pg_sys::PublicationTable>()).relation],
            _ => Vec::new(),
        }
    }
}
