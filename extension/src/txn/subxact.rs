//! Tracks the open savepoints and EXCEPTION blocks, for [`crate::engine::undo`].

use std::cell::RefCell;

use crate::engine::{session, undo::Savepoint};

thread_local! {
    /// Open subtransactions, innermost last.
    static OPEN: RefCell<Vec<Savepoint>> = const { RefCell::new(Vec::new()) };
}

pub fn reset() {
    OPEN.with_borrow_mut(Vec::clear);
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
        session::try_with(|s| {
            s.txn.abort_subxact(id);
            s.undo_to(start);
        });
    }
}
