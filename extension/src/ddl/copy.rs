//! COPY on a registered view or a tiered table. COPY TO is rewritten to use a query, and COPY FROM on a view is redirected to
//! its base table.
//!
//! PostgreSQL supports none of these itself. Privileges are checked on the view, as for INSERT and SELECT.

use std::ffi::{CString, c_char};

use coldfront_core::quote;
use pgrx::{PgList, pg_sys};

use super::{
    copy_cold::Target,
    plan::{Plan, edit},
};
use crate::{
    catalog::table::Table,
    error::Error,
    legacy::older_views,
    pg::{
        catalog,
        node::{self, c_string},
        privilege,
    },
};

/// # Safety
/// The plan's statement is a PlannedStmt with a CopyStmt.
pub unsafe fn handle(plan: &mut Plan) {
    // SAFETY: the tree is only changed in a copy, because the original may be cached.
    unsafe {
        let original = (*plan.statement).utilityStmt.cast::<pg_sys::CopyStmt>();
        if (*original).relation.is_null() {
            return;
        }
        let mut view = catalog::resolve((*original).relation);
        if !matches!((catalog::relation_kind(view), (*original).is_from), (b'v', _) | (b'p', false)) {
            return;
        }
        if (*original).is_from {
            // Lock the view before its tables, and resolve its name again, because concurrent DDL may have replaced it.
            view = catalog::resolve_to_write((*original).relation);
        }
        if registered(view).is_none() {
            return;
        }
        plan.statement = node::copy(plan.statement);
        let copy = (*plan.statement).utilityStmt.cast::<pg_sys::CopyStmt>();
        match (*copy).is_from {
            true => plan.copy_cold = Some(target(copy)),
            false => select_from_relation(copy),
        }
    }
}

fn registered(view: pg_sys::Oid) -> Option<Table> {
    Table::find_as(view, b"vfp").filter(|entry| entry.view() == view)
}

fn registered_view(relation: pg_sys::Oid) -> Option<Table> {
    (catalog::relation_kind(relation) == b'v').then(|| registered(relation)).flatten()
}

/// Locks the relation of a COPY FROM, and returns the table that gets the rows.
///
/// # Safety
/// The statement is a copy that may be changed.
pub unsafe fn target(copy: *mut pg_sys::CopyStmt) -> Target {
    // SAFETY: COPY FROM always has a relation.
    unsafe {
        let relation = lock((*copy).relation, pg_sys::RowExclusiveLock);
        let Some(entry) = registered_view(relation) else {
            return Target { statement: copy, view: None, table: relation };
        };
        require_insert(copy, relation, || default_columns(relation));
        // The foreign table of a read-only view raises the error.
        let table = older_views::base_table(&entry).unwrap_or_else(|| entry.cold());
        (*copy).attlist = to_stored_names((*copy).attlist, relation, table);
        Target { statement: copy, view: Some(relation), table }
    }
}

unsafe fn lock(range: *mut pg_sys::RangeVar, mode: u32) -> pg_sys::Oid {
    // SAFETY: the name is valid, and the function raises an error if it finds no relation.
    unsafe { pg_sys::RangeVarGetRelidExtended(range, mode as i32, 0, None, std::ptr::null_mut()) }
}

/// Replaces the relation of a COPY TO with a query. Like PostgreSQL's COPY, it leaves out the children of a plain table.
///
/// # Safety
/// The statement is a copy that may be changed, and has a relation.
pub unsafe fn select_from_relation(copy: *mut pg_sys::CopyStmt) {
    // SAFETY: the column list holds String nodes.
    unsafe {
        let relation = lock((*copy).relation, pg_sys::AccessShareLock);
        let columns = match names((*copy).attlist) {
            listed if listed.is_empty() => default_columns(relation),
            listed => listed,
        };
        let list: Vec<String> = columns.iter().map(|name| quote::ident(name)).collect();
        let (schema, name) = catalog::schema_and_name(relation);
        let only = if catalog::relation_kind(relation) == b'r' { "ONLY " } else { "" };
        let text = format!("SELECT {} FROM {only}{}.{}", list.join(", "), quote::ident(&schema), quote::ident(&name));
        (*copy).query = (*parse(c_string(&text))).stmt;
        (*copy).relation = std::ptr::null_mut();
        (*copy).attlist = std::ptr::null_mut();
    }
}

/// Returns the columns of a COPY without a column list, which are all except generated columns.
fn default_columns(named: pg_sys::Oid) -> Vec<String> {
    let shown = catalog::column_names(named);
    let relation = match registered_view(named) {
        Some(entry) => Table::real_table_of(entry.cold()).unwrap_or_else(|| entry.cold()),
        None => named,
    };
    // Dropped columns leave gaps in the numbers.
    let number = |name: String| catalog::column_number(relation, &CString::new(name).ok()?);
    let attributes = catalog::column_names(relation).into_iter().filter_map(number);
    let is_copied = |attribute| !catalog::is_generated(relation, attribute);
    shown.into_iter().zip(attributes).filter_map(|(name, attribute)| is_copied(attribute).then_some(name)).collect()
}

/// Checks the privileges that COPY FROM needs. `all_columns` are those of a COPY without a column list.
unsafe fn require_insert(copy: *mut pg_sys::CopyStmt, view: pg_sys::Oid, all_columns: impl FnOnce() -> Vec<String>) {
    // SAFETY: `copy` is a CopyStmt whose column list holds String nodes, and the catalog lookups run in a transaction.
    unsafe {
        let user = privilege::current_user();
        let insert = pg_sys::ACL_INSERT as pg_sys::AclMode;
        let columns = if (*copy).attlist.is_null() { all_columns() } else { names((*copy).attlist) };
        let allowed = pg_sys::pg_class_aclcheck(view, user, insert) == pg_sys::AclResult::ACLCHECK_OK
            || (!columns.is_empty() && columns.iter().all(|name| catalog::may_insert_column(view, name, user)));
        let (_, name) = catalog::schema_and_name(view);
        if !allowed {
            Error::value("42501", format!("permission denied for view {name}")).raise();
        }
        let role =
            if (*copy).is_program { pg_sys::ROLE_PG_EXECUTE_SERVER_PROGRAM } else { pg_sys::ROLE_PG_READ_SERVER_FILES };
        if !(*copy).filename.is_null() && !pg_sys::has_privs_of_role(user, pg_sys::Oid::from(role)) {
            Error::value("42501", "permission denied to COPY from a file or a program").raise();
        }
    }
}

pub(super) unsafe fn names(list: *mut pg_sys::List) -> Vec<String> {
    // SAFETY: the list holds String nodes.
    unsafe { PgList::<pg_sys::String>::from_pg(list).iter_ptr().map(|node| catalog::text((*node).sval)).collect() }
}

/// Maps view column names to those of its table by position, because view columns may have been renamed.
unsafe fn to_stored_names(list: *mut pg_sys::List, view: pg_sys::Oid, table: pg_sys::Oid) -> *mut pg_sys::List {
    // SAFETY: the list holds String nodes; new ones are palloc'd beside the copied statement.
    unsafe {
        let (shown, stored) = (catalog::column_names(view), catalog::column_names(table));
        let mut out = PgList::<pg_sys::Node>::new();
        for name in names(list) {
            let stored_name = shown.iter().position(|s| *s == name).and_then(|at| stored.get(at)).unwrap_or(&name);
            out.push(pg_sys::makeString(c_string(stored_name)).cast());
        }
        out.into_pg()
    }
}

/// Replaces the relation of the plan's COPY TO with a query.
pub(super) unsafe fn use_query(plan: &mut Plan, query: &str) {
    // SAFETY: the statement is a CopyStmt. It is only changed in a copy, because it may be cached.
    unsafe {
        let copy = edit::<pg_sys::CopyStmt>(plan);
        copy.query = (*parse(node::c_string(query))).stmt;
        (copy.relation, copy.attlist) = (std::ptr::null_mut(), std::ptr::null_mut());
    }
}

/// Parses a single SQL statement.
pub(super) unsafe fn parse(text: *const c_char) -> *mut pg_sys::RawStmt {
    // SAFETY: `text` is a C string that the extension has built.
    unsafe {
        let list = pg_sys::raw_parser(text, pg_sys::RawParseMode::RAW_PARSE_DEFAULT);
        PgList::<pg_sys::RawStmt>::from_pg(list).get_ptr(0).expect("the text contains one statement")
    }
}
