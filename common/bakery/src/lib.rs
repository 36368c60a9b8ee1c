//! Who may commit to an Iceberg table that several PostgreSQL servers write: Lamport's bakery with Ricart and Agrawala's
//! deferred answers. `docs/bakery.md` tells it as a story.
//!
//! Only decisions are here: plain functions from what a server's tables say, and what has happened, to what has to change in
//! them. The extension runs them inside PostgreSQL, where logical replication carries the changes to the other servers;
//! `tests/model.rs` runs them in every order that there is.

mod deadlock;
mod failure_detector;
mod ledger;
mod rules;
mod ticket;

pub use deadlock::{Waiting, must_give_way};
pub use failure_detector::Patience;
pub use ledger::{Change, Ledger};
pub use rules::{Turn, answer, claim, has_turn, release, turn};
pub use ticket::{Node, Ticket};
