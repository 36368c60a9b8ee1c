//! Tells whether a query belongs to one of the extension's SQL functions.
//!
//! Those functions pin `search_path`, and PostgreSQL reports each call of a function that has settings to a hook. Any other
//! function that privileged code reaches, such as an event trigger, is reported on request, so that its statements are not
//! taken for the extension's.

use std::cell::RefCell;

use pgrx::pg_sys;

use super::{catalog, syscache};

thread_local! {
    /// The running functions that PostgreSQL has reported, innermost last.
    static CALLS: RefCell<Vec<pg_sys::Oid>> = const { RefCell::new(Vec::new()) };
}

pub fn enter(function: pg_sys::Oid) {
    CALLS.with_borrow_mut(|calls| calls.push(function));
}

pub fn leave() {
    CALLS.with_borrow_mut(Vec::pop);
}

/// Returns the number of those functions.
pub fn depth() -> usize {
    CALLS.with_borrow(Vec::len)
}

pub fn is_running() -> bool {
    CALLS.with_borrow(|calls| calls.last().copied()).is_some_and(is_own)
}

/// Like [`is_running`], but also looks up the membership. A role that is named coldfront creates its functions in that schema.
pub fn is_member_running() -> bool {
    CALLS.with_borrow(|calls| calls.last().copied()).is_some_and(is_member)
}

pub fn is_member(function: pg_sys::Oid) -> bool {
    is_own(function) && catalog::is_extension_member(pg_sys::ProcedureRelationId, function)
}

/// Whether the running function at this depth is an event trigger.
pub fn is_event_trigger(depth: usize) -> bool {
    let result_type = |function| syscache::read(function, |function: &pg_sys::FormData_pg_proc| function.prorettype);
    CALLS.with_borrow(|calls| calls.get(depth).copied()).and_then(result_type) == Some(pg_sys::EVENT_TRIGGEROID)
}

pub fn is_own(function: pg_sys::Oid) -> bool {
    syscache::read(function, |function: &pg_sys::FormData_pg_proc| function.pronamespace)
        == catalog::schema_oid(c"coldfront")
}
