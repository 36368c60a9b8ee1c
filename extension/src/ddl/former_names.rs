//! Keeps the statements working that were written for a view over a foreign table, now that the relation is a real or a
//! tiered table.
//!
//! ALTER VIEW and COMMENT ON VIEW apply to the table. So do the statements that write to its foreign table, or that give
//! that table triggers, defaults or constraints.

use pgrx::{
    pg_guard,
    pg_sys::{self, AlterTableType as At, NodeTag as Tag, ObjectType, RangeVar},
};

use super::{plan::Plan, tier_roles, views};
use crate::{
    catalog::{real_tables, table::Table},
    delta,
    deparse::whole_rows,
    engine::session,
    pg::{catalog, compat, config, node},
};

/// Returns the real table behind a foreign table, unless DDL or a restore is writing its cold rows.
fn behind(relation: pg_sys::Oid) -> Option<pg_sys::Oid> {
    let is_cold = catalog::relation_kind(relation) == b'f' && catalog::is_cold_schema(relation);
    let is_bypassed = || {
        delta::of(relation).is_none() || session::with(|s| s.txn.bypasses_delta(&catalog::cold_table(relation).table))
    };
    (is_cold && !is_bypassed()).then(|| Table::real_table_of(relation))?
}

unsafe fn name_behind(range: *mut RangeVar) -> Option<*mut RangeVar> {
    // SAFETY: `range` is null or a RangeVar, and the new one gets palloc'd names.
    unsafe {
        let is_cold = range.as_ref().is_some_and(|range| catalog::text(range.schemaname) == "coldfront_cold");
        let (schema, name) = catalog::schema_and_name(is_cold.then(|| behind(catalog::resolve(range)))??);
        Some(pg_sys::makeRangeVar(node::c_string(&schema), node::c_string(&name), -1))
    }
}

/// # Safety
/// The plan's statement is a PlannedStmt with a utility statement.
pub unsafe fn redirect(plan: &mut Plan) {
    // SAFETY: the statement may be cached, so it is changed only in a copy.
    unsafe {
        if !config::has_dump_settings() && rewrite((*plan.statement).utilityStmt, false).is_some() {
            plan.statement = node::copy(plan.statement);
            rewrite((*plan.statement).utilityStmt, true);
        }
    }
}

/// Returns whether a statement needs to be changed, and changes it if `applies` is set.
unsafe fn rewrite(statement: *mut pg_sys::Node, applies: bool) -> Option<()> {
    // SAFETY: each cast follows a check of the tag, and the object type tells how an object is named.
    unsafe {
        let as_table = |kind: &mut ObjectType::Type, range: &dyn Fn() -> *mut RangeVar| {
            let was_view = |table| real_tables::is_real_table(table) || tier_roles::role(table).is_some();
            let is_real = *kind == ObjectType::OBJECT_VIEW && was_view(catalog::resolve(range()));
            is_real.then(|| *kind = if applies { ObjectType::OBJECT_TABLE } else { *kind })
        };
        let replace =
            |range: &mut *mut RangeVar| name_behind(*range).map(|name| *range = if applies { name } else { *range });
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
                    commands.into_iter().for_each(|command| remove_view_options(&mut *command));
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
                let name = &*name_behind(pg_sys::makeRangeVar((*schema).sval, (*table).sval, -1))?;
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

unsafe fn remove_view_options(command: &mut pg_sys::AlterTableCmd) {
    if matches!(command.subtype, At::AT_SetRelOptions | At::AT_ResetRelOptions) {
        // SAFETY: the definition of these commands is a list of DefElems.
        unsafe {
            let is_kept =
                |option: &*mut pg_sys::DefElem| !views::OPTIONS.contains(&catalog::text((**option).defname).as_str());
            command.def = node::list(node::members(command.def.cast()).into_iter().filter(is_kept)).cast();
        }
    }
}

/// Whether a statement may change a foreign table.
///
/// # Safety
/// The query is analyzed.
pub unsafe fn may_write_to_foreign_table(query: *mut pg_sys::Query) -> bool {
    // SAFETY: a result relation is an entry of the range table.
    unsafe { (*query).hasModifyingCTE || target(query).is_some() }
}

unsafe fn target<'a>(query: *mut pg_sys::Query) -> Option<&'a mut pg_sys::RangeTblEntry> {
    // SAFETY: a result relation is an entry of the range table.
    unsafe {
        let at = usize::try_from((*query).resultRelation - 1).ok()?;
        let entry = &mut *(*(*(*query).rtable).elements.add(at)).ptr_value.cast::<pg_sys::RangeTblEntry>();
        (entry.relkind as u8 == b'f').then_some(entry)
    }
}

/// Makes the statements that write to the foreign table of a real table write to that table.
#[pg_guard]
pub unsafe extern "C-unwind" fn redirect_writes(statement: *mut pg_sys::Query) {
    // SAFETY: the parser owns the tree. Both relations have the same columns, so only whole rows would need another type.
    unsafe {
        node::walk(statement.cast(), &mut |found, _| {
            if let Some(query) = node::cast::<pg_sys::Query>(found)
                && let Some(entry) = target(query)
                && let Some(table) = behind(entry.relid)
                && !whole_rows::uses_whole_row(query, (*query).resultRelation)
                && columns(entry.relid, pg_sys::NoLock) == columns(table, entry.rellockmode as u32)
            {
                (*pg_sys::getRTEPermissionInfo((*query).rteperminfos, entry)).relid = table;
                (entry.relid, entry.relkind, entry.inh) = (table, b'r' as std::ffi::c_char, false);
            }
            node::Step::Into
        });
    }
}

/// Returns the name of each attribute. That of a dropped one has its number.
fn columns(relation: pg_sys::Oid, lock: u32) -> Vec<String> {
    // SAFETY: the relation is open, and has each attribute.
    catalog::with_relation(relation, lock, |opened| unsafe {
        let name = |at| catalog::text((*compat::attribute((*opened).rd_att, at)).attname.data.as_ptr());
        (0..(*(*opened).rd_att).natts).map(name).collect()
    })
}
