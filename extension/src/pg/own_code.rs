//! Tells whether a query belongs to one of the extension's SQL functions.
//!
//! Those functions pin `search_path`, and PostgreSQL reports each call of a function that has settings to a hook.

use std::cell::RefCell;

use pgrx::pg_sys;

use super::{catalog, syscache};

thread_local! {
    /// The running functions that have settings or are SECURITY DEFINER, innermost last.
    static CALLS: RefCell<Vec<pg_sys::Oid>> = const { RefCell::new(Vec::new()) };
}

pub fn enter(function: pg_sys::Oid) {
    CALLS.with_borrow_mut(|calls| calls.push(function));
}

pub fn leave() {
    CALLS.with_borrow_mut(Vec::pop);
}

/// A test that needs no lookup, and is false for the statements that a client sends.
pub fn may_be_running() -> bool {
    CALLS.with_borrow(|calls| !calls.is_empty())
}

pub fn is_running() -> bool {
    let Some(function) = CALLS.with_borrow(|calls| calls.last().copied()) else { return false };
    syscache::read(function, |function: &pg_sys::FormData_pg_proc| function.pronamespace)
        == catalog::schema_oid(c"coldfront")
}
