//! Adjusts what applications read in `pg_class`, so that a table with cold rows looks like one table with all its rows.
//!
//! The stored values must keep describing the heap part: autovacuum derives its thresholds from `reltuples`, and has no
//! hook. The planner therefore replaces references to those columns with calls. PostgreSQL itself, the extension's
//! functions and pg_dump see what is stored. See docs/reference/sql-compatibility.md.

use std::{
    ffi::{CStr, c_void},
    ptr::null_mut,
};

use pgrx::{
    pg_guard,
    pg_sys::{self, Node, Query, RTEKind, RangeTblEntry, RelationRelationId as PG_CLASS},
};

use super::guard;
use crate::{
    catalog::table::PART_SCHEMAS,
    delta::heap_part,
    pg::{
        catalog, config,
        node::{self, Step},
        own_code, privilege,
    },
};

/// The operator `<>` for the type `oid`.
const OID_NOT_EQUAL: u32 = 608;

/// A cheap test of whether a query may read `pg_class`.
///
/// # Safety
/// `query` is a valid Query.
pub unsafe fn may_apply(query: *mut Query) -> bool {
    // SAFETY: the range table of a valid Query holds RangeTblEntry nodes.
    unsafe {
        let entries = (*query).rtable;
        (*query).hasSubLinks
            || !(*query).cteList.is_null()
            || (0..entries.as_ref().map_or(0, |list| list.length)).any(|at| {
                let entry = &*pg_sys::list_nth(entries, at).cast::<RangeTblEntry>();
                entry.relid == PG_CLASS || entry.rtekind == RTEKind::RTE_SUBQUERY
            })
    }
}

/// Returns whether the plan depends on the current role.
///
/// # Safety
/// The planner owns the statement.
#[pg_guard]
pub unsafe extern "C-unwind" fn apply(statement: *mut Query) -> bool {
    // SAFETY: the statement is valid, and may be changed.
    unsafe {
        if !is_pg_class_locked() || sees_stored_values() {
            return false;
        }
        let entries = entries(statement);
        let mut scans = entries.iter().map(|(_, entry)| &**entry).filter(|entry| entry.relid == PG_CLASS).peekable();
        // A statement that changes the catalog must not copy adjusted values into it.
        if scans.peek().is_none() || scans.any(|entry| entry.rellockmode != pg_sys::AccessShareLock as i32) {
            return false;
        }
        let listings: Vec<_> = entries.iter().map(|(_, entry)| &**entry).filter(|entry| is_listing(entry)).collect();
        if !privilege::is_superuser() {
            listings.iter().for_each(|view| omit_parts(view.subquery));
        }
        let mut levels = Vec::<*mut Query>::new();
        replace_columns(statement.cast(), (&raw mut levels).cast());
        !listings.is_empty()
    }
}

/// A statement has locked each relation that it reads, so this spares nearly all others a walk through their trees.
fn is_pg_class_locked() -> bool {
    // SAFETY: the cache entry of `pg_class` always exists, and is pinned while the local lock table is searched.
    unsafe {
        let relation = pg_sys::RelationIdGetRelation(PG_CLASS);
        let is_locked = pg_sys::CheckRelationLockedByMe(relation, pg_sys::AccessShareLock as i32, false);
        pg_sys::RelationClose(relation);
        is_locked
    }
}

fn sees_stored_values() -> bool {
    // SAFETY: only the backend's single thread accesses this variable.
    let is_script = unsafe { pg_sys::creating_extension };
    is_script
        || guard::is_suspended()
        || own_code::is_running()
        || heap_part::is_in_dump()
        || config::is_binary_upgrade()
        || !catalog::has_schema("coldfront_cold")
}

/// Returns the range table entries of a query and its subqueries, each with its index.
unsafe fn entries(query: *mut Query) -> Vec<(i32, *mut RangeTblEntry)> {
    let mut entries = Vec::new();
    // SAFETY: the cast follows a check of the tag.
    unsafe {
        node::walk(query.cast(), &mut |found, _| {
            if let Some(query) = node::cast::<Query>(found) {
                entries.extend((1..).zip(node::members((*query).rtable)));
            }
            Step::Into
        });
    }
    entries
}

/// Whether an entry is one of the system views from which tools learn which tables exist.
fn is_listing(entry: &RangeTblEntry) -> bool {
    entry.rtekind == RTEKind::RTE_SUBQUERY && entry.relid != pg_sys::InvalidOid && {
        let (schema, name) = catalog::schema_and_name(entry.relid);
        matches!(
            (&*schema, &*name),
            ("information_schema", _) | ("pg_catalog", "pg_tables" | "pg_indexes" | "pg_sequences")
        )
    }
}

/// Leaves out the relations that belong to a table's owner, but that it cannot name. A condition on the entry itself
/// applies before any join, like that of a policy.
unsafe fn omit_parts(view: *mut Query) {
    let none = pg_sys::InvalidOid;
    // SAFETY: the planner owns the view's query, and both operands have the type `oid`.
    unsafe {
        for (index, entry) in entries(view).into_iter().filter(|(_, entry)| (**entry).relid == PG_CLASS) {
            let is_outside = |name| {
                let column = node::column(index, PG_CLASS, pg_sys::Anum_pg_class_relnamespace as i16);
                let schema = pg_sys::get_namespace_oid(node::c_string(name), true);
                let schema = pg_sys::makeConst(pg_sys::OIDOID, -1, none, 4, schema.into(), false, true);
                pg_sys::make_opclause(
                    OID_NOT_EQUAL.into(),
                    pg_sys::BOOLOID,
                    false,
                    column.cast(),
                    schema.cast(),
                    none,
                    none,
                )
            };
            let conditions = PART_SCHEMAS.into_iter().chain(["coldfront_archive"]).map(is_outside);
            let condition = node::connective(pg_sys::BoolExprType::AND_EXPR, conditions);
            (*entry).securityQuals = pg_sys::lappend((*entry).securityQuals, condition.cast());
        }
    }
}

/// The context lists the queries that enclose a node, innermost last.
#[pg_guard]
unsafe extern "C-unwind" fn replace_columns(found: *mut Node, context: *mut c_void) -> *mut Node {
    // SAFETY: each cast follows a check of the tag, and the context is the vector of `apply`.
    unsafe {
        let levels = context.cast::<Vec<*mut Query>>();
        if found.is_null() {
            null_mut()
        } else if let Some(query) = node::cast::<Query>(found) {
            (*levels).push(query);
            pg_sys::query_tree_mutator_impl(query, Some(replace_columns), context, pg_sys::QTW_DONT_COPY_QUERY as i32);
            (*levels).pop();
            found
        } else if let Some(var) = node::cast::<pg_sys::Var>(found) {
            let query = (*levels).iter().rev().nth((*var).varlevelsup as usize);
            query.and_then(|query| shown_value(*query, var)).unwrap_or(found)
        } else {
            pg_sys::expression_tree_mutator_impl(found, Some(replace_columns), context)
        }
    }
}

/// Returns the call that replaces a column, which gets the relation's OID and the stored value.
unsafe fn shown_value(query: *mut Query, var: *mut pg_sys::Var) -> Option<*mut Node> {
    // SAFETY: the column belongs to an entry of the query, and the function is looked up by the types of its arguments.
    unsafe {
        let entry = pg_sys::list_nth((*query).rtable, (*var).varno - 1).cast::<RangeTblEntry>();
        ((*entry).relid == PG_CLASS).then_some(())?;
        let name: &CStr = match (*var).varattno as u32 {
            pg_sys::Anum_pg_class_reltuples => c"_shown_reltuples",
            pg_sys::Anum_pg_class_reloptions => c"_shown_reloptions",
            pg_sys::Anum_pg_class_relam if reads_options(query, entry) => c"_shown_relam",
            _ => return None,
        };
        // A database that has not been updated lacks the functions.
        let function = catalog::extension_function(name, &[pg_sys::OIDOID, (*var).vartype])?;
        let id = node::copy(var);
        ((*id).varattno, (*id).vartype, (*id).varcollid) =
            (pg_sys::Anum_pg_class_oid as i16, pg_sys::OIDOID, pg_sys::InvalidOid);
        ((*id).varnosyn, (*id).varattnosyn) = ((*id).varno as pg_sys::Index, (*id).varattno);
        let call = node::call(function.to_u32(), (*var).vartype, &[id.cast(), var.cast()]);
        pg_sys::exprSetCollation(call, (*var).varcollid);
        Some(call)
    }
}

/// A tool that copies a definition reads the storage options together with the access method. One that picks heap tables
/// to work on their pages, as pg_amcheck does, reads only the access method, and needs the stored one.
unsafe fn reads_options(query: *mut Query, entry: *mut RangeTblEntry) -> bool {
    // SAFETY: the entry of a table that a statement names has its permissions in the same query.
    unsafe {
        let access = pg_sys::getRTEPermissionInfo((*query).rteperminfos, entry);
        privilege::column_numbers((*access).selectedCols).contains(&(pg_sys::Anum_pg_class_reloptions as i16))
    }
}
