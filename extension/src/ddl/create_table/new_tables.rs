//! Recognizes the real tables that the running statement or its transaction creates, and keeps their options until they
//! exist.

use std::cell::RefCell;

use pgrx::pg_sys;

use crate::{
    catalog::{table::Table, table_changes::Options},
    ddl::layout::Layout,
    engine::session,
    pg::{
        catalog, config,
        tree::{List, Tree},
    },
    table,
};

/// The storage option that marks a real table in a dump. PostgreSQL would reject it, so it is taken out of each statement.
pub const HAS_COLD_ROWS: &str = "has_cold_rows";

thread_local! {
    /// The options of the real table that the running statement creates next.
    static OPTIONS: RefCell<Option<Options>> = RefCell::default();
}

pub fn take_options() -> Options {
    OPTIONS.take().unwrap_or_default()
}

/// Whether the running statement is about to create a real table.
pub fn is_creating() -> bool {
    OPTIONS.with_borrow(Option::is_some)
}

pub fn is_new(table: pg_sys::Oid) -> bool {
    let cold = Table::foreign_table_of(table).map(catalog::cold_table);
    cold.is_none_or(|cold| session::with(|s| s.txn.has_created(&cold.table)))
}

pub fn has_mark(options: List<pg_sys::DefElem>) -> bool {
    options.iter().any(is_mark)
}

fn is_mark(option: Tree<pg_sys::DefElem>) -> bool {
    option.defname() == HAS_COLD_ROWS
}

/// Takes ColdFront's options out of those of CREATE TABLE, and returns the rest.
pub fn before_create(options: List<pg_sys::DefElem>) -> Vec<Tree<pg_sys::DefElem>> {
    let mut layout = Layout::default();
    // Outside a restore, the option comes from a definition that was copied for a new table.
    let has_cold_rows = has_mark(options) && (table::is_loading_dump() || config::is_binary_upgrade());
    let others = layout.take(options, false).into_iter().filter(|option| !is_mark(*option));
    OPTIONS.set(Some(Options { has_cold_rows, partition_by: layout.partition_by, sort_by: layout.sort_by }));
    others.collect()
}
