//! COPY on a registered view or a tiered table. COPY TO is rewritten to use a query, and COPY FROM on a view is redirected to
//! its base table.
//!
//! PostgreSQL supports none of these itself. Privileges are checked on the view, as for INSERT and SELECT.

use std::ffi::CString;

use coldfront_core::quote;
use pgrx::pg_sys;

use super::{copy_cold::Target, plan::Plan, syntax};
use crate::{
    catalog::table::Table,
    error::Error,
    legacy::older_views,
    pg::{
        catalog,
        node::{self, c_string},
        privilege,
        tree::Tree,
    },
};

pub fn handle(plan: &mut Plan) {
    let original = plan.utility().expect_kind::<pg_sys::CopyStmt>();
    let Some(name) = original.relation() else { return };
    let mut view = syntax::resolve(name);
    if !matches!((catalog::relation_kind(view), original.is_from()), (b'v', _) | (b'p', false)) {
        return;
    }
    if original.is_from() {
        // Lock the view before its tables, and resolve its name again, because concurrent DDL may have replaced it.
        view = syntax::resolve_to_write(name);
    }
    if registered(view).is_none() {
        return;
    }
    let copy = plan.edit::<pg_sys::CopyStmt>();
    match copy.is_from() {
        true => plan.copy_cold = Some(target(copy)),
        false => select_from_relation(copy),
    }
}

fn registered(view: pg_sys::Oid) -> Option<Table> {
    Table::find_as(view, b"vfp").filter(|entry| entry.view() == view)
}

fn registered_view(relation: pg_sys::Oid) -> Option<Table> {
    (catalog::relation_kind(relation) == b'v').then(|| registered(relation)).flatten()
}

/// Locks the relation of a COPY FROM, and returns the table that gets the rows. The statement must come from
/// [`Plan::edit`].
pub fn target(copy: Tree<pg_sys::CopyStmt>) -> Target {
    let relation = lock(copy, pg_sys::RowExclusiveLock);
    let Some(entry) = registered_view(relation) else {
        return Target { statement: copy, view: None, table: relation };
    };
    require_insert(copy, relation, || default_columns(relation));
    let handled = catalog::with_relation(relation, pg_sys::RowExclusiveLock, |view| view.instead_events());
    if handled & pg_sys::TRIGGER_TYPE_INSERT != 0 {
        // As with INSERT, the rows go to the view's INSTEAD OF trigger.
        return Target { statement: copy, view: None, table: relation };
    }
    // The foreign table of a read-only view raises the error.
    let table = older_views::base_table(&entry).unwrap_or_else(|| entry.cold());
    use_stored_names(copy, relation, table);
    Target { statement: copy, view: Some(relation), table }
}

fn lock(copy: Tree<pg_sys::CopyStmt>, mode: u32) -> pg_sys::Oid {
    syntax::require(copy.relation().expect("the COPY names a relation"), mode)
}

/// Replaces the relation of a COPY TO with a query. Like PostgreSQL's COPY, it leaves out the children of a plain table.
/// The statement must come from [`Plan::edit`].
pub fn select_from_relation(copy: Tree<pg_sys::CopyStmt>) {
    let relation = lock(copy, pg_sys::AccessShareLock);
    let columns = match syntax::listed_columns(copy) {
        listed if listed.is_empty() => default_columns(relation),
        listed => listed,
    };
    let list: Vec<String> = columns.iter().map(|name| quote::ident(name)).collect();
    let (schema, name) = catalog::schema_and_name(relation);
    let only = if catalog::relation_kind(relation) == b'r' { "ONLY " } else { "" };
    let text = format!("SELECT {} FROM {only}{}.{}", list.join(", "), quote::ident(&schema), quote::ident(&name));
    use_query(copy, &text);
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
fn require_insert(copy: Tree<pg_sys::CopyStmt>, view: pg_sys::Oid, all_columns: impl FnOnce() -> Vec<String>) {
    let user = privilege::current_user();
    let columns = if copy.attlist().is_empty() { all_columns() } else { syntax::listed_columns(copy) };
    let may_insert = |name: &String| {
        let number = CString::new(name.as_str()).ok().and_then(|name| catalog::column_number(view, &name));
        number.is_some_and(|number| privilege::user_has_on_column(view, number, user, pg_sys::ACL_INSERT))
    };
    let allowed = privilege::has(view, pg_sys::ACL_INSERT) || (!columns.is_empty() && columns.iter().all(may_insert));
    let (_, name) = catalog::schema_and_name(view);
    if !allowed {
        Error::value("42501", format!("permission denied for view {name}")).raise();
    }
    let role =
        if copy.is_program() { pg_sys::ROLE_PG_EXECUTE_SERVER_PROGRAM } else { pg_sys::ROLE_PG_READ_SERVER_FILES };
    if copy.filename().is_some() && !privilege::has_privileges_of(user, pg_sys::Oid::from(role)) {
        Error::value("42501", "permission denied to COPY from a file or a program").raise();
    }
}

/// Maps view column names to those of its table by position, because view columns may have been renamed.
fn use_stored_names(copy: Tree<pg_sys::CopyStmt>, view: pg_sys::Oid, table: pg_sys::Oid) {
    let (shown, stored) = (catalog::column_names(view), catalog::column_names(table));
    let names = syntax::listed_columns(copy)
        .into_iter()
        .map(|name| c_string(shown.iter().position(|s| *s == name).and_then(|at| stored.get(at)).unwrap_or(&name)));
    // SAFETY: the new String nodes are allocated beside the copied statement.
    unsafe { (*copy.as_ptr()).attlist = node::list(names.map(|name| pg_sys::makeString(name))) };
}

/// Replaces the relation of a COPY TO with a query. The statement must come from [`Plan::edit`].
pub(super) fn use_query(copy: Tree<pg_sys::CopyStmt>, query: &str) {
    let query = syntax::parse(copy, query).at(0).stmt();
    // SAFETY: the raw query is allocated beside the copied statement, which then needs no relation.
    unsafe {
        let copy = &mut *copy.as_ptr();
        (copy.query, copy.relation, copy.attlist) = (query.as_ptr(), std::ptr::null_mut(), std::ptr::null_mut());
    }
}
