//! Savepoints and EXCEPTION blocks: knows where each open one began, and lets [`super::undo`] go back there.

use std::cell::RefCell;

use pgrx::{pg_guard, pg_sys};

use super::undo::Start;
use crate::{fdw::pending, session};

thread_local! {
    /// Open subtransactions, innermost last.
    static OPEN: RefCell<Vec<Start>> = const { RefCell::new(Vec::new()) };
}

pub fn reset() {
    OPEN.with_borrow_mut(Vec::clear);
    pending::discard_from(0);
}

/// Whether an open subtransaction inside `outer` has written to the lake.
pub fn has_writes_inside(outer: u32) -> bool {
    let writes = session::with(|s| s.txn.writes);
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

fn started(id: u32) {
    let start = session::with(|s| Start::new(id, s));
    OPEN.with_borrow_mut(|open| open.push(start));
}

/// Released, its writes are the parent's.
fn ended(id: u32, aborted: bool) {
    let start = OPEN.with_borrow_mut(|open| {
        let at = open.iter().rposition(|start| start.id() == id)?;
        open.drain(at..).next()
    });
    if aborted && let Some(start) = start {
        pending::discard_from(id);
        session::try_with(|s| {
            // Everything that began after it began is in it.
            s.txn.drains.retain(|drain| drain.subxact < id);
            s.txn.straight = None;
            s.undo_to(start);
        });
    }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn on_event(
    event: pg_sys::SubXactEvent::Type,
    id: pg_sys::SubTransactionId,
    _parent: pg_sys::SubTransactionId,
    _arg: *mut std::ffi::c_void,
) {
    match event {
        pg_sys::SubXactEvent::SUBXACT_EVENT_START_SUB => started(id),
        pg_sys::SubXactEvent::SUBXACT_EVENT_COMMIT_SUB => ended(id, false),
        pg_sys::SubXactEvent::SUBXACT_EVENT_ABORT_SUB => ended(id, true),
        _ => {}
    }
}
