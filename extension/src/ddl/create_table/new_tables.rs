//! Recognizes the real tables that the running statement or its transaction creates.

use std::cell::RefCell;

use pgrx::pg_sys;

use crate::{
    catalog::{table::Table, table_changes::Options},
    engine::session,
    pg::catalog,
};

thread_local! {
    /// The options of the real table that the running statement creates next.
    pub static OPTIONS: RefCell<Option<Options>> = RefCell::default();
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
