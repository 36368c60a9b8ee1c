//! Gives a new snapshot to a statement that has waited for the exchange with an older one.
//!
//! A plain query locks its tables and then takes its snapshot. A utility statement with a query, such as DECLARE or CREATE
//! TABLE AS, does so the other way round. Its snapshot could not read the new heap, and would fail with 40001. At READ
//! COMMITTED it can be replaced, because the statement has not read a row yet.

use std::cell::Cell;

use pgrx::{pg_guard, pg_sys};

use crate::{
    pg::{
        executor, portal,
        tree::{List, Tree},
        xact,
    },
    table::restore,
};

thread_local! {
    /// A utility statement has begun since the client's last executor has started.
    static FOLLOWS_UTILITY: Cell<bool> = const { Cell::new(false) };
}

pub fn note_utility_statement() {
    FOLLOWS_UTILITY.set(true);
}

/// A cheap test, which spares most queries the search for replaced tables. A query in a function has to keep its snapshot,
/// which its caller may have read with.
pub fn may_apply() -> bool {
    FOLLOWS_UTILITY.get() && portal::callers() == 0 && FOLLOWS_UTILITY.replace(false)
}

/// # Safety
/// The executor has not started, and the statement's snapshot is the active one.
#[pg_guard]
pub unsafe extern "C-unwind" fn renew(description: *mut pg_sys::QueryDesc) {
    // SAFETY: the plan is valid, and has these two lists.
    unsafe {
        let plan = Tree::new((*description).plannedstmt);
        let accesses = List::new((*plan.as_ptr()).permInfos);
        if !xact::uses_transaction_snapshot() && restore::refuse_missed_untiering(plan.rtable(), accesses).is_err() {
            executor::renew_snapshot(description);
        }
    }
}
