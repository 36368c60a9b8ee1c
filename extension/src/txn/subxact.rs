//! Tracks the open savepoints and EXCEPTION blocks, for [`crate::engine::undo`].
//!
//! A rollback also releases the lock that keeps a table's rows from moving, but only together with the last lock on the table
//! itself. A cursor or a statement from before the savepoint could otherwise go on with positions that are no longer valid.

use std::cell::RefCell;

use coldfront_core::ident::TableRef;
use pgrx::pg_sys;

use crate::{
    engine::{session, undo::Savepoint},
    pg::{locks, portal, sequence, xact},
};

struct RowLock {
    table: TableRef,
    real_table: pg_sys::Oid,
    /// The sequence that numbers the rows of the delta.
    sequence: Option<pg_sys::Oid>,
    /// Everything that has relied on the lock belongs to this subtransaction or to a later one.
    subxact: u32,
    is_undone: bool,
}

thread_local! {
    /// Open subtransactions, innermost last.
    static OPEN: RefCell<Vec<Savepoint>> = const { RefCell::new(Vec::new()) };
    static ROW_LOCKS: RefCell<Vec<RowLock>> = const { RefCell::new(Vec::new()) };
}

pub fn reset() {
    OPEN.with_borrow_mut(Vec::clear);
    ROW_LOCKS.with_borrow_mut(Vec::clear);
}

/// Records that the transaction has just taken the shared lock on a table's rows.
pub(super) fn note_row_lock(table: &TableRef, real_table: pg_sys::Oid, delta: pg_sys::Oid) {
    if OPEN.with_borrow(|open| !open.is_empty()) {
        let (sequence, subxact) = (sequence::owned_by(delta), xact::current_subxact());
        let lock = RowLock { table: table.clone(), real_table, sequence, subxact, is_undone: false };
        ROW_LOCKS.with_borrow_mut(|all| all.push(lock));
    }
}

/// Releases the locks on rows that a rollback has made useless, after PostgreSQL has released its own. Returns their real
/// tables. Cannot fail.
pub fn release_row_locks() -> Vec<pg_sys::Oid> {
    let release = |lock: &mut RowLock| {
        let is_unused = std::mem::take(&mut lock.is_undone) && !locks::holds_relation(lock.real_table);
        // The write lock stays, and this one must not be taken after it again.
        let forget =
            |s: &mut session::Session| (!s.txn.holds_lock(&lock.table)).then(|| s.txn.remove_row_lock(&lock.table));
        let is_released = is_unused && session::try_with(forget).flatten().is_some();
        if is_released {
            locks::release_shared_rows(&lock.table.to_string(), lock.sequence);
        }
        is_released
    };
    ROW_LOCKS.with_borrow_mut(|all| all.extract_if(.., release).map(|lock| lock.real_table).collect())
}

pub fn started(id: u32) {
    let start = session::with(|s| Savepoint::new(id, s));
    OPEN.with_borrow_mut(|open| open.push(start));
}

/// Records that a scan has just opened a stream. If a cursor is running, the stream outlives a rollback to any savepoint that
/// the cursor outlives. Earlier streams are then left to their scans, which close them when their memory is freed.
pub fn note_stream(stream: u32) {
    if let Some(declared_in) = portal::subxact_of_cursor() {
        OPEN.with_borrow_mut(|open| {
            open.iter_mut().filter(|start| start.id() > declared_in).for_each(|start| start.keep_stream(stream));
        });
    }
}

/// Undoes the writes of an aborted subtransaction. Those of a released one now belong to its parent.
pub fn ended(id: u32, aborted: bool) {
    let start = OPEN.with_borrow_mut(|open| {
        let at = open.iter().rposition(|start| start.id() == id)?;
        open.drain(at..).next()
    });
    if aborted && let Some(start) = start {
        let parent = OPEN.with_borrow(|open| open.last().map_or(0, Savepoint::id));
        ROW_LOCKS.with_borrow_mut(|all| {
            all.iter_mut()
                .filter(|lock| lock.subxact >= id)
                .for_each(|lock| (lock.subxact, lock.is_undone) = (parent, true));
        });
        session::try_with(|s| {
            s.txn.abort_subxact(id);
            s.undo_to(start);
        });
    }
}
