//! What running utility statements have done to indexes. `ddl::lake_changes::indexes` acts on it when they end.
//!
//! The list outlasts transactions, as concurrent statements do, so an entry may stand for work that was rolled back.

use std::cell::RefCell;

use pgrx::pg_sys::Oid;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Event {
    /// A user has created this relation, which may be an index.
    Created(Oid),
    /// PostgreSQL has filled this index of a real table.
    Filled(Oid),
    /// This real table is losing an index.
    DroppedFrom(Oid),
    /// The cold rows of this real table have been written anew.
    Rewritten(Oid),
    /// A column of this real table has a new field in the lake, which its former indexes do not cover.
    Converted(Oid),
}

thread_local! {
    static EVENTS: RefCell<Vec<Event>> = const { RefCell::new(Vec::new()) };
}

pub fn note(event: Event) {
    EVENTS.with_borrow_mut(|all| all.push(event));
}

pub fn position() -> usize {
    EVENTS.with_borrow(Vec::len)
}

pub fn take_from(position: usize) -> Vec<Event> {
    EVENTS.with_borrow_mut(|all| all.split_off(position.min(all.len())))
}
