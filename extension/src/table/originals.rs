//! Calls PostgreSQL's own routines for the heap part of a real table and for its indexes.

use std::{cell::RefCell, collections::BTreeMap};

use pgrx::pg_sys::{self, Relation};

unsafe extern "C" {
    /// Declared without pgrx's guard, because it cannot fail and is called for every row.
    pub(super) fn GetHeapamTableAmRoutine() -> *const pg_sys::TableAmRoutine;
}

/// Calls one of heap's callbacks. Its errors pass through by a long jump with all their fields, so the caller must not hold
/// a value with a destructor.
macro_rules! heap {
    ($callback:ident($($argument:expr),* $(,)?)) => {
        (*$crate::table::originals::GetHeapamTableAmRoutine()).$callback.expect("heap has every required callback")($($argument),*)
    };
}
pub(super) use heap;

/// The routine of an index access method, and the copies that replace it.
pub(super) struct Routines {
    pub(super) original: pg_sys::IndexAmRoutine,
    /// Refuses the scans that would miss cold rows.
    pub(super) guarded: pg_sys::IndexAmRoutine,
    pub(super) with_lake: pg_sys::IndexAmRoutine,
}

thread_local! {
    /// The routines by index access method. They are never freed, and are looked up for every index tuple.
    pub(super) static ROUTINES: RefCell<BTreeMap<u32, *mut Routines>> = const { RefCell::new(BTreeMap::new()) };
}

/// Calls the original routine of an index that has the copy, like [`heap`].
macro_rules! original {
    ($index:expr, $callback:ident($($argument:expr),*)) => {
        $crate::table::originals::original_of($index).$callback.expect("the index has this callback")($($argument),*)
    };
}
pub(super) use original;

/// # Safety
/// The index is open, and has the copy of its routine.
pub unsafe fn original_of(index: Relation) -> &'static pg_sys::IndexAmRoutine {
    // SAFETY: the routines were registered when the index got its copy.
    unsafe { &(*ROUTINES.with_borrow(|all| all[&(*(*index).rd_rel).relam.to_u32()])).original }
}
