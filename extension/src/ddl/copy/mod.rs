//! Rewrites COPY TO of a read-only or a tiered table to use a query, because PostgreSQL copies neither a view nor a
//! partitioned table.
//!
//! [`files`] handles the formats and locations that PostgreSQL lacks. The rows of an ordinary COPY FROM go through [the
//! access method](crate::table::access).

pub mod files;

use std::ffi::CString;

use coldfront_core::quote;
use pgrx::pg_sys;

use super::{plan::Plan, syntax};
use crate::{
    catalog::table::Table,
    pg::{catalog, tree::Tree},
};

pub fn handle(plan: &mut Plan) {
    let original = plan.utility().expect_kind::<pg_sys::CopyStmt>();
    let relation = syntax::resolve(original.relation());
    if !original.is_from() && Table::find_as(relation, b"vp").is_some_and(|entry| entry.view() == relation) {
        select_from_relation(plan.edit());
    }
}

/// Locks the relation that a COPY names.
pub fn lock(copy: Tree<pg_sys::CopyStmt>, mode: u32) -> pg_sys::Oid {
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
fn default_columns(relation: pg_sys::Oid) -> Vec<String> {
    let is_generated = |name: &String| {
        let number = CString::new(name.as_str()).ok().and_then(|name| catalog::column_number(relation, &name));
        number.is_some_and(|number| catalog::is_generated(relation, number))
    };
    catalog::column_names(relation).into_iter().filter(|name| !is_generated(name)).collect()
}

/// Replaces the relation of a COPY TO with a query. The statement must come from [`Plan::edit`].
pub fn use_query(copy: Tree<pg_sys::CopyStmt>, query: &str) {
    let query = syntax::parse(copy, query).at(0).stmt();
    // SAFETY: the raw query is allocated beside the copied statement, which then needs no relation.
    unsafe {
        let copy = &mut *copy.as_ptr();
        (copy.query, copy.relation, copy.attlist) = (query.as_ptr(), std::ptr::null_mut(), std::ptr::null_mut());
    }
}
