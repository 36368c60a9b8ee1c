//! Keeps the statements working that were written for a view over a foreign table, now that the relation is a real or a
//! tiered table.
//!
//! ALTER VIEW and COMMENT ON VIEW apply to the table. So do the statements that write to its foreign table, or that give
//! that table triggers, defaults or constraints.

use pgrx::{
    pg_guard,
    pg_sys::{self, AlterTableType as At, NodeTag as Tag, ObjectType, RangeVar},
};

use super::{plan::Plan, syntax, tier_roles, views};
use crate::{
    catalog::{real_tables, table::Table},
    delta,
    deparse::whole_rows,
    engine::session,
    legacy::older_views,
    pg::{
        catalog, config, node,
        tree::{Tree, Walk},
    },
};

/// Returns the real table behind a foreign table, unless DDL or a restore is writing its cold rows.
fn behind(relation: pg_sys::Oid) -> Option<pg_sys::Oid> {
    let is_cold = catalog::relation_kind(relation) == b'f' && catalog::is_cold_schema(relation);
    let is_bypassed = || {
        delta::of(relation).is_none() || session::with(|s| s.txn.bypasses_delta(&catalog::cold_table(relation).table))
    };
    (is_cold && !is_bypassed()).then(|| Table::real_table_of(relation))?
}

fn name_behind(range: Tree<RangeVar>) -> Option<Tree<RangeVar>> {
    let is_cold = range.schema() == "coldfront_cold";
    let (schema, name) = catalog::schema_and_name(is_cold.then(|| behind(syntax::resolve(range)))??);
    Some(range.builder().range_var(&schema, &name))
}

pub fn redirect(plan: &mut Plan) {
    if !config::has_dump_settings() && rewrite(plan.utility(), false).is_some() {
        plan.statement = plan.statement.copy();
        rewrite(plan.utility(), true);
    }
}

/// Returns whether a statement needs to be changed, and changes it if `applies` is set.
fn rewrite(tree: Tree, applies: bool) -> Option<()> {
    let statement = tree.as_ptr();
    // SAFETY: each cast follows a check of the tag, and the object type tells how an object is named.
    unsafe {
        let as_table = |kind: &mut ObjectType::Type, range: &dyn Fn() -> *mut RangeVar| {
            let was_view = |table| real_tables::is_real_table(table) || tier_roles::role(table).is_some();
            let is_real = *kind == ObjectType::OBJECT_VIEW && was_view(syntax::resolve(Tree::optional(range())));
            is_real.then(|| *kind = if applies { ObjectType::OBJECT_TABLE } else { *kind })
        };
        let replace = |range: &mut *mut RangeVar| {
            name_behind(Tree::optional(*range)?).map(|name| *range = if applies { name.as_ptr() } else { *range })
        };
        match (*statement).type_ {
            Tag::T_AlterTableStmt => {
                let alter = &mut *statement.cast::<pg_sys::AlterTableStmt>();
                let (range, commands) = (alter.relation, node::members::<pg_sys::AlterTableCmd>(alter.cmds));
                as_table(&mut alter.objtype, &|| range).or_else(|| {
                    commands
                        .iter()
                        .all(|command| is_about_rows((**command).subtype))
                        .then(|| replace(&mut alter.relation))?
                })?;
                if applies {
                    alter.objtype = ObjectType::OBJECT_TABLE;
                    commands.into_iter().for_each(|command| remove_view_options(Tree::new(command)));
                }
                Some(())
            }
            Tag::T_RenameStmt => {
                let rename = &mut *statement.cast::<pg_sys::RenameStmt>();
                let range = rename.relation;
                as_table(&mut rename.renameType, &|| range).or_else(|| as_table(&mut rename.relationType, &|| range))
            }
            Tag::T_AlterObjectSchemaStmt => {
                let moved = &mut *statement.cast::<pg_sys::AlterObjectSchemaStmt>();
                let range = moved.relation;
                as_table(&mut moved.objectType, &|| range)
            }
            Tag::T_CommentStmt => {
                let comment = &mut *statement.cast::<pg_sys::CommentStmt>();
                let name = comment.object;
                as_table(&mut comment.objtype, &|| pg_sys::makeRangeVarFromNameList(name.cast()))
            }
            Tag::T_CreateTrigStmt => replace(&mut (*statement.cast::<pg_sys::CreateTrigStmt>()).relation),
            Tag::T_CopyStmt => {
                let copy = &mut *statement.cast::<pg_sys::CopyStmt>();
                copy.is_from.then(|| replace(&mut copy.relation))?
            }
            Tag::T_DropStmt => {
                let drop = &mut *statement.cast::<pg_sys::DropStmt>();
                (drop.removeType == ObjectType::OBJECT_TRIGGER).then_some(())?;
                let names = node::members::<pg_sys::String>(node::members::<pg_sys::List>(drop.objects)[0]);
                let [schema, table, _trigger] = names[..] else { return None };
                let name = &*name_behind(Tree::new(pg_sys::makeRangeVar((*schema).sval, (*table).sval, -1)))?.as_ptr();
                if applies {
                    ((*schema).sval, (*table).sval) = (name.schemaname, name.relname);
                }
                Some(())
            }
            _ => None,
        }
    }
}

fn is_about_rows(command: At::Type) -> bool {
    let triggers = At::AT_EnableTrig..=At::AT_DisableTrigUser;
    let constraints = [At::AT_AddConstraint, At::AT_DropConstraint, At::AT_SetNotNull, At::AT_DropNotNull];
    triggers.contains(&command) || constraints.contains(&command) || command == At::AT_ColumnDefault
}

fn remove_view_options(command: Tree<pg_sys::AlterTableCmd>) {
    if matches!(command.subtype(), At::AT_SetRelOptions | At::AT_ResetRelOptions) {
        let is_kept = |option: &Tree<pg_sys::DefElem>| !views::OPTIONS.contains(&option.defname().as_str());
        let kept = command.builder().list(command.options().iter().filter(is_kept));
        // SAFETY: the command keeps some of its own options.
        unsafe { (*command.as_ptr()).def = kept.as_ptr().cast() };
    }
}

/// Whether a statement may change a foreign table.
pub fn may_write_to_foreign_table(query: Tree<pg_sys::Query>) -> bool {
    query.has_modifying_cte() || older_views::target(query, b'f').is_some()
}

/// Makes the statements that write to the foreign table of a real table write to that table.
#[pg_guard]
pub extern "C-unwind" fn redirect_writes(statement: Tree<pg_sys::Query>) {
    statement.walk(|found, _| {
        if let Some(query) = found.downcast::<pg_sys::Query>()
            && let Some(entry) = older_views::target(query, b'f')
            && let Some(table) = behind(entry.relid())
            && !whole_rows::uses_whole_row(query, query.result_relation())
            && columns(entry.relid(), pg_sys::NoLock) == columns(table, entry.rellockmode() as u32)
        {
            // SAFETY: both relations have the same columns, so only whole rows would need another type.
            unsafe {
                let entry = &mut *entry.as_ptr();
                (*pg_sys::getRTEPermissionInfo(query.rteperminfos().as_ptr(), entry)).relid = table;
                (entry.relid, entry.relkind, entry.inh) = (table, b'r' as std::ffi::c_char, false);
            }
        }
        node::Step::Into
    });
}

/// Returns the name of each attribute. That of a dropped one has its number.
fn columns(relation: pg_sys::Oid, lock: u32) -> Vec<String> {
    catalog::with_relation(relation, lock, |opened| {
        opened.descriptor().attributes().map(|column| catalog::name(&column.attname)).collect()
    })
}
