//! Adjusts what applications read in `pg_class` and `pg_stats`, so that a table with cold rows looks like one table with all
//! its rows.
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
    pg_sys::{
        self, NamespaceRelationId as PG_NAMESPACE, Node, Query, RTEKind, RangeTblEntry, RelationRelationId as PG_CLASS,
        StatisticRelationId as PG_STATISTIC,
    },
};

use crate::{
    catalog::{registry, table::PART_SCHEMAS},
    ddl::guard,
    delta::heap_part,
    pg::{
        catalog, config, functions,
        handles::OpenRel,
        node::{self, Step},
        own_code, privilege, process,
        tree::{Tree, Walk},
    },
};

/// The operator `<>` for the type `oid`.
const OID_NOT_EQUAL: u32 = 608;

/// A cheap test of whether a query may read `pg_class` or `pg_namespace`.
pub fn may_apply(query: Tree<Query>) -> bool {
    query.has_sub_links()
        || !query.cte_list().is_empty()
        || query
            .rtable()
            .iter()
            .any(|entry| [PG_CLASS, PG_NAMESPACE].contains(&entry.relid()) || entry.rtekind() == RTEKind::RTE_SUBQUERY)
}

/// Returns whether the plan depends on the current role.
#[pg_guard]
pub extern "C-unwind" fn apply(statement: Tree<Query>) -> bool {
    if lists_user_schemas(statement) && !sees_stored_values() {
        if !privilege::is_superuser() {
            omit_schemas((1, statement.entry(1)), pg_sys::Anum_pg_namespace_oid, &["coldfront", "coldfront_catalog"]);
        }
        return true;
    }
    if !is_pg_class_locked() || sees_stored_values() {
        return false;
    }
    let entries = entries(statement);
    let mut scans = entries.iter().map(|(_, entry)| *entry).filter(|entry| entry.relid() == PG_CLASS).peekable();
    // A statement that changes the catalog must not copy adjusted values into it.
    if scans.peek().is_none() || scans.any(|entry| entry.rellockmode() != pg_sys::AccessShareLock as i32) {
        return false;
    }
    let listings: Vec<_> = entries.iter().map(|(_, entry)| *entry).filter(|entry| is_listing(*entry)).collect();
    if !privilege::is_superuser() {
        listings.iter().for_each(|view| omit_parts(view.expect_subquery()));
    }
    entries
        .iter()
        .filter(|(_, entry)| is_spatial_listing(*entry))
        .for_each(|(_, view)| omit_parts(view.expect_subquery()));
    entries.iter().filter(|(_, entry)| is_view(*entry, "pg_stats")).for_each(|(_, view)| {
        show_one_statistic(view.expect_subquery());
    });
    let mut levels = Vec::<Tree<Query>>::new();
    // SAFETY: the context is the vector that the mutator expects.
    unsafe { replace_columns(statement.as_ptr().cast(), (&raw mut levels).cast()) };
    !listings.is_empty()
}

/// A statement has locked each relation that it reads, so this spares nearly all others a walk through their trees.
fn is_pg_class_locked() -> bool {
    OpenRel::without_lock(PG_CLASS).is_some_and(|opened| opened.get().is_locked_exactly(pg_sys::AccessShareLock))
}

pub(super) fn sees_stored_values() -> bool {
    process::is_creating_extension()
        || guard::is_suspended()
        || own_code::is_running()
        || heap_part::is_in_dump()
        || config::is_binary_upgrade()
        || !registry::exists()
}

/// Returns the range table entries of a query and its subqueries, each with its index.
fn entries(query: Tree<Query>) -> Vec<(i32, Tree<RangeTblEntry>)> {
    let mut entries = Vec::new();
    query.walk(|found, _| {
        if let Some(query) = found.downcast::<Query>() {
            entries.extend((1..).zip(query.rtable()));
        }
        Step::Into
    });
    entries
}

/// Whether an entry is one of the system views from which tools learn which tables exist.
fn is_listing(entry: Tree<RangeTblEntry>) -> bool {
    entry.rtekind() == RTEKind::RTE_SUBQUERY && entry.relid() != pg_sys::InvalidOid && {
        let (schema, name) = catalog::schema_and_name(entry.relid());
        matches!(
            (&*schema, &*name),
            ("information_schema", _) | ("pg_catalog", "pg_tables" | "pg_indexes" | "pg_sequences")
        )
    }
}

fn is_view(entry: Tree<RangeTblEntry>, name: &str) -> bool {
    entry.rtekind() == RTEKind::RTE_SUBQUERY
        && entry.relid() != pg_sys::InvalidOid
        && entry.relid().to_u32() == catalog::relation_oid("pg_catalog", name)
}

/// Makes `pg_stats` show one row for each column, as it does for a heap table without children. The statistics that include
/// cold rows are stored as inherited, beside those of the heap part.
fn show_one_statistic(view: Tree<Query>) {
    let arguments = [pg_sys::OIDOID, pg_sys::INT2OID, pg_sys::BOOLOID];
    let Some(function) = functions::of_extension(c"_shown_inherited", &arguments) else { return };
    let build = view.builder();
    for (index, entry) in (1..).zip(view.rtable()).filter(|(_, entry)| entry.relid() == PG_STATISTIC) {
        let key = [
            pg_sys::Anum_pg_statistic_starelid,
            pg_sys::Anum_pg_statistic_staattnum,
            pg_sys::Anum_pg_statistic_stainherit,
        ];
        let columns = || key.map(|number| build.column(index, PG_STATISTIC, number as i16).node());
        let is_inherited = |var: Tree<pg_sys::Var>| (var.varno(), var.varattno() as u32) == (index, key[2]);
        // SAFETY: the planner owns the view's query. The function was found by its argument types, and returns a boolean.
        unsafe {
            let shown = || build.call(function.to_u32(), pg_sys::BOOLOID, &columns());
            for output in view.target_list().iter().filter(|output| output.expr().downcast().is_some_and(is_inherited))
            {
                (*output.as_ptr()).expr = shown().as_ptr().cast();
            }
            let is_shown = build.not(build.is_null(shown()));
            (*entry.as_ptr()).securityQuals =
                pg_sys::lappend(entry.security_quals().as_ptr(), is_shown.as_ptr().cast());
        }
    }
}

/// Whether an entry is one of the views in which PostGIS lists the spatial columns of all relations.
fn is_spatial_listing(entry: Tree<RangeTblEntry>) -> bool {
    entry.rtekind() == RTEKind::RTE_SUBQUERY
        && entry.relid() != pg_sys::InvalidOid
        && matches!(
            &*catalog::schema_and_name(entry.relid()).1,
            "geometry_columns" | "geography_columns" | "raster_columns"
        )
}

/// Whether a statement asks only for the names of the schemas that do not match a pattern, which is how SQLAlchemy leaves out
/// those of the system. Alembic would reflect ColdFront's tables next, and either fail or propose to drop them.
fn lists_user_schemas(statement: Tree<Query>) -> bool {
    let excludes = |call: Tree<pg_sys::OpExpr>| functions::of_operator(call.opno()).to_u32() == pg_sys::F_NAMENLIKE;
    let reads_only_names = |entry| {
        let access = privilege::access_of(entry, statement.rteperminfos());
        privilege::column_numbers(access.selected_cols()) == [pg_sys::Anum_pg_namespace_nspname as i16]
    };
    statement.command_type() == pg_sys::CmdType::CMD_SELECT
        && statement.rtable().exactly().is_some_and(|[entry]| entry.relid() == PG_NAMESPACE && reads_only_names(entry))
        && statement.where_clause().and_then(Tree::downcast).is_some_and(excludes)
}

/// Leaves out the relations that belong to a table's owner, but that it cannot name.
fn omit_parts(view: Tree<Query>) {
    for found in entries(view).into_iter().filter(|(_, entry)| entry.relid() == PG_CLASS) {
        omit_schemas(found, pg_sys::Anum_pg_class_relnamespace, &[]);
    }
}

/// Leaves out the rows of a catalog in which a column has the OID of a schema of parts, or of one of `others`. A condition on
/// the entry itself applies before any join, like that of a policy.
fn omit_schemas((index, entry): (i32, Tree<RangeTblEntry>), column: u32, others: &[&'static str]) {
    let none = pg_sys::InvalidOid;
    // SAFETY: the planner owns the entry, and both operands have the type `oid`.
    unsafe {
        let is_outside = |name| {
            let column = node::column(index, entry.relid(), column as i16);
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
        let schemas = PART_SCHEMAS.into_iter().chain(["coldfront_archive"]).chain(others.iter().copied());
        let condition = node::connective(pg_sys::BoolExprType::AND_EXPR, schemas.map(is_outside));
        (*entry.as_ptr()).securityQuals = pg_sys::lappend(entry.security_quals().as_ptr(), condition.cast());
    }
}

/// The context lists the queries that enclose a node, innermost last.
#[pg_guard]
unsafe extern "C-unwind" fn replace_columns(found: *mut Node, context: *mut c_void) -> *mut Node {
    // SAFETY: each cast follows a check of the tag, and the context is the vector of `apply`.
    unsafe {
        let levels = context.cast::<Vec<Tree<Query>>>();
        if found.is_null() {
            null_mut()
        } else if let Some(query) = node::cast::<Query>(found) {
            (*levels).push(Tree::new(query));
            pg_sys::query_tree_mutator_impl(query, Some(replace_columns), context, pg_sys::QTW_DONT_COPY_QUERY as i32);
            (*levels).pop();
            found
        } else if let Some(var) = node::cast::<pg_sys::Var>(found) {
            let query = (*levels).iter().rev().nth((*var).varlevelsup as usize);
            query.and_then(|query| shown_value(*query, Tree::new(var))).map_or(found, Tree::as_ptr)
        } else {
            pg_sys::expression_tree_mutator_impl(found, Some(replace_columns), context)
        }
    }
}

/// Returns the call that replaces a column, which gets the relation's OID and the stored value.
fn shown_value<'a>(query: Tree<Query>, var: Tree<'a, pg_sys::Var>) -> Option<Tree<'a>> {
    let entry = query.entry(var.varno());
    (entry.relid() == PG_CLASS).then_some(())?;
    let name: &CStr = match var.varattno() as u32 {
        pg_sys::Anum_pg_class_reltuples => c"_shown_reltuples",
        pg_sys::Anum_pg_class_relpages => c"_shown_relpages",
        pg_sys::Anum_pg_class_reloptions => c"_shown_reloptions",
        // A tool that copies a definition reads the storage options together with the access method. One that picks heap
        // tables to work on their pages reads only the access method, and needs the stored one, unless it is pg_amcheck.
        pg_sys::Anum_pg_class_relam
            if reads(query, entry, pg_sys::Anum_pg_class_reloptions) || config::is_named_pg_amcheck() =>
        {
            c"_shown_relam"
        }
        _ => return None,
    };
    // A database that has not been updated lacks the functions.
    let function = functions::of_extension(name, &[pg_sys::OIDOID, var.vartype()])?;
    let (id, var) = (var.copy().as_ptr(), var.as_ptr());
    // SAFETY: the copy refers to another column of the same entry, and the function was found by its argument types.
    unsafe {
        ((*id).varattno, (*id).vartype, (*id).varcollid) =
            (pg_sys::Anum_pg_class_oid as i16, pg_sys::OIDOID, pg_sys::InvalidOid);
        ((*id).varnosyn, (*id).varattnosyn) = ((*id).varno as pg_sys::Index, (*id).varattno);
        let call = node::call(function.to_u32(), (*var).vartype, &[id.cast(), var.cast()]);
        pg_sys::exprSetCollation(call, (*var).varcollid);
        Some(Tree::new(call))
    }
}

fn reads(query: Tree<Query>, entry: Tree<RangeTblEntry>, column: u32) -> bool {
    let access = privilege::access_of(entry, query.rteperminfos());
    privilege::column_numbers(access.selected_cols()).contains(&(column as i16))
}
