//! Tracks the open savepoints and EXCEPTION blocks, for [`crate::engine::undo`].

use std::cell::RefCell;

use super::pending;
use crate::engine::{session, undo::Savepoint};

thread_local! {
    /// Open subtransactions, innermost last.
    static OPEN: RefCell<Vec<Savepoint>> = const { RefCell::new(Vec::new()) };
}

pub fn reset() {
    OPEN.with_borrow_mut(Vec::clear);
    pending::discard_from(0);
}

/// Whether an open subtransaction inside `outer` has written to the lake.
pub fn has_writes_inside(outer: u32) -> bool {
    let writes = session::with(|s| s.txn.write_count());
    OPEN.with_borrow(|open| open.iter().any(|start| start.id() > outer && start.writes() != writes))
}

/// Attributes all writes so far to `outer`, so that rolling back an open subtransaction inside it keeps them.
pub fn exclude_writes_inside(outer: u32) {
    OPEN.with_borrow_mut(|open| {
        for start in open.iter_mut().filter(|start| start.id() > outer) {
            session::with(|s| start.exclude_writes(s));
        }
    });
}

pub fn started(id: u32) {
    let start = session::with(|s| Savepoint::new(id, s));
    OPEN.with_borrow_mut(|open| open.push(start));
}

/// Undoes the writes of an aborted subtransaction. Those of a released one now belong to its parent.
pub fn ended(id: u32, aborted: bool) {
    let start = OPEN.with_borrow_mut(|open| {
        let at = open.iter().rposition(|start| start.id() == id)?;
        open.drain(at..).next()
    });
    if aborted && let Some(start) = start {
        pending::discard_from(id);
        session::try_with(|s| {
            s.txn.abort_subxact(id);
            s.undo_to(start);
        });
    }
}
