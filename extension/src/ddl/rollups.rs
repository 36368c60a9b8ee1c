//! Refuses DDL on the stored rows of a rollup to an owner from whom they are [hidden](crate::rollup::access). An index, a
//! constraint, a parent table or a publication would show them.

use pgrx::pg_sys::{self, Node, NodeTag as Tag, RangeVar};

use crate::{
    pg::{catalog, node, privilege},
    rollup::{access, registry},
    table,
};

/// # Safety
/// The statement is a valid raw parse tree.
pub unsafe fn refuse_hidden(statement: *mut Node) {
    if !registry::may_have_any() {
        return;
    }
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
