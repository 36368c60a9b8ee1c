//! Keeps archive passes from detaching or dropping a partition while pg_dump starts.
//!
//! pg_dump takes its snapshot, lists the tables, and only then locks them. A partition that went away in between would make
//! it fail. It therefore holds a lock from before its snapshot until it has locked its tables, which protect it afterward.

use std::cell::Cell;

use pgrx::{Spi, pg_sys};

use crate::pg::locks;

const LOCK_CLASS: u32 = 0x6366_6470;

#[derive(Clone, Copy, PartialEq)]
enum Phase {
    None,
    Listing,
    /// pg_dump may send several LOCK statements, with no other statement between them.
    Locking,
}

thread_local! {
    static PHASE: Cell<Phase> = const { Cell::new(Phase::None) };
}

/// Waits for the cutovers that are in progress. The transaction must not have its snapshot yet.
pub(super) fn begin() {
    if PHASE.get() == Phase::None {
        locks::share_in_database(LOCK_CLASS);
    }
    PHASE.set(Phase::Listing);
}

pub(super) fn note_table_locks() {
    if PHASE.get() == Phase::Listing {
        PHASE.set(Phase::Locking);
    }
}

pub(super) fn note_query() {
    if PHASE.get() == Phase::Locking {
        end();
    }
}

pub(super) fn end() {
    if PHASE.replace(Phase::None) != Phase::None {
        locks::release_in_database(LOCK_CLASS);
    }
}

/// Makes dumps wait for the end of this transaction before they begin. Returns false if one is starting that may include
/// `table`. While only other sessions hold the lock, dumps are not postponed, so that no role can stop all passes with it.
pub fn try_postpone_dumps(table: pg_sys::Oid) -> bool {
    let query = "SELECT coldfront._is_awaited_by_client($1, $2)";
    let is_awaited = || Spi::get_one_with_args(query, &[pg_sys::Oid::from(LOCK_CLASS).into(), table.into()]);
    let try_lock = || locks::try_exclude_in_database(LOCK_CLASS);
    if try_lock() {
        return true;
    }
    let is_unconcerned = is_awaited() == Ok(Some(false));
    // The dump may have released its lock in the meantime.
    try_lock() || is_unconcerned
}
