//! Distributed write locks for servers that write to the same cold tables.
//!
//! The crate `coldfront-bakery` decides the order of writers, as described in `docs/internals/bakery.md`. This module
//! connects it to PostgreSQL. Every decision runs on a [`loopback`] connection, so that it commits immediately,
//! whatever happens to the writer's transaction.

mod claims;
mod decisions;
mod ledger;
mod loopback;
mod members;
mod repair;
mod this_node;

use coldfront_bakery::Node;
use pgrx::pg_extern;

use crate::{
    error::{OrRaise, Result},
    gucs,
};
use this_node::me;

pub use claims::{assert_claims, assert_definition_applied, claim, has_claims, release};
pub use this_node::{is_enabled, is_member};

/// Returns the node numbers of this server and of its peers, or zero outside a mesh.
pub fn numbers() -> Result<(u64, Vec<u64>)> {
    if !is_enabled()? {
        return Ok((0, Vec::new()));
    }
    let read = || pgrx::Spi::get_one::<Vec<i32>>("SELECT pg_catalog.array_agg(node) FROM coldfront._mesh_links()");
    let peers = crate::pg::privilege::as_bootstrap_superuser(read).map_err(|error| ledger::unreadable(&error))?;
    Ok((me()?.number() as u64, peers.into_iter().flatten().map(|node| node as u64).collect()))
}

/// Returns this server's node number, or zero if it has none.
#[pg_extern]
fn _node() -> i32 {
    gucs::node().map_or(0, Node::number)
}

#[pg_extern]
fn _bakery_armed() -> bool {
    is_enabled().or_raise()
}

/// Runs a statement on the loopback, and returns the first column of its first row.
#[pg_extern]
fn _loopback(sql: &str) -> Option<String> {
    loopback::value(sql).or_raise()
}
