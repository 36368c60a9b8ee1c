//! Finds the existing relations that a utility statement is going to change.

use pgrx::{
    pg_guard,
    pg_sys::{self, NodeTag as Tag, ObjectType as Kind, Oid},
};

use super::syntax;
use crate::pg::{held_names, tree::Tree};

/// Notes the names in a statement of the gate, before PostgreSQL waits for their locks.
#[pg_guard]
pub extern "C-unwind" fn hold_names(statement: Tree) {
    let others = match statement.tag() {
        Tag::T_AlterSeqStmt => vec![statement.expect_kind::<pg_sys::AlterSeqStmt>().sequence()],
        Tag::T_TruncateStmt => statement.expect_kind::<pg_sys::TruncateStmt>().relations().to_vec(),
        Tag::T_DropStmt
            if let drop = statement.expect_kind::<pg_sys::DropStmt>()
                && [Kind::OBJECT_SEQUENCE, Kind::OBJECT_MATVIEW].contains(&drop.remove_type()) =>
        {
            drop.objects().iter().map(|name| name.to_range_var()).collect()
        }
        Tag::T_AlterTableStmt => {
            let commands = statement.expect_kind::<pg_sys::AlterTableStmt>().cmds().iter();
            commands.filter_map(|command| Some(command.def()?.downcast::<pg_sys::PartitionCmd>()?.name())).collect()
        }
        _ => Vec::new(),
    };
    of(statement).into_iter().chain(others.into_iter().map(syntax::resolve)).for_each(held_names::hold);
}

/// Returns the tables, views and indexes whose definitions a statement changes.
pub fn of(statement: Tree) -> Vec<Oid> {
    let names = match statement.tag() {
        Tag::T_AlterTableStmt => Vec::from_iter(statement.expect_kind::<pg_sys::AlterTableStmt>().relation()),
        Tag::T_IndexStmt => Vec::from_iter(statement.expect_kind::<pg_sys::IndexStmt>().relation()),
        Tag::T_RenameStmt => Vec::from_iter(statement.expect_kind::<pg_sys::RenameStmt>().relation()),
        Tag::T_CreateTrigStmt => Vec::from_iter(statement.expect_kind::<pg_sys::CreateTrigStmt>().relation()),
        Tag::T_AlterObjectSchemaStmt => {
            Vec::from_iter(statement.expect_kind::<pg_sys::AlterObjectSchemaStmt>().relation())
        }
        Tag::T_CreatePolicyStmt => vec![statement.expect_kind::<pg_sys::CreatePolicyStmt>().table()],
        Tag::T_AlterPolicyStmt => vec![statement.expect_kind::<pg_sys::AlterPolicyStmt>().table()],
        Tag::T_GrantStmt => {
            statement.expect_kind::<pg_sys::GrantStmt>().objects().iter().filter_map(Tree::downcast).collect()
        }
        Tag::T_DropStmt => {
            let drop = statement.expect_kind::<pg_sys::DropStmt>();
            drop.objects().iter().filter_map(|name| relation_in(name, drop.remove_type())).collect()
        }
        Tag::T_CommentStmt => {
            let comment = statement.expect_kind::<pg_sys::CommentStmt>();
            Vec::from_iter(relation_in(comment.object(), comment.objtype()))
        }
        _ => Vec::new(),
    };
    names.into_iter().map(syntax::resolve).filter(|relation| *relation != Oid::INVALID).collect()
}

/// Returns the relation in the name of a relation, or in that of one of its members.
fn relation_in(name: Tree<'_>, kind: Kind::Type) -> Option<Tree<'_, pg_sys::RangeVar>> {
    match kind {
        Kind::OBJECT_TABLE | Kind::OBJECT_VIEW | Kind::OBJECT_INDEX => Some(name.to_range_var()),
        Kind::OBJECT_COLUMN | Kind::OBJECT_TABCONSTRAINT | Kind::OBJECT_TRIGGER | Kind::OBJECT_POLICY => {
            let parts: Vec<_> = name.as_list()?.iter().collect();
            let relation = parts.split_last().map(|(_, relation)| relation).filter(|parts| !parts.is_empty())?;
            Some(name.builder().list(relation.iter().copied()).node()?.to_range_var())
        }
        _ => None,
    }
}
