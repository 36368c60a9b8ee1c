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

use coldfront_bakery::Node;
use pgrx::{pg_extern, pg_sys};

use crate::{
    error::{Error, OrRaise, Result},
    gucs,
};

pub use claims::{assert_claims, assert_definition_applied, claim, has_claims, release};

/// Whether this server is part of a mesh, which is the case if it has the publication for claims.
pub fn is_enabled() -> Result<bool> {
    let is_member = is_member();
    if is_member {
        let missing = match (gucs::node(), gucs::loopback_dsn().is_empty()) {
            (None, _) => Some("coldfront.node"),
            (_, true) => Some("coldfront.loopback_dsn"),
            _ => None,
        };
        if let Some(setting) = missing {
            return Err(Error::refused(
                "55000",
                format!("coldfront: this server shares its cold tables with others, but {setting} is not set"),
                format!("Set {setting} in postgresql.conf, or leave the mesh with coldfront.mesh_leave()."),
            ));
        }
    }
    Ok(is_member)
}

/// Like [`is_enabled`], but does not check the settings.
pub fn is_member() -> bool {
    // SAFETY: the name is a C string, and the system cache lookup runs in a transaction.
    unsafe { pg_sys::get_publication_oid(c"coldfront_claims".as_ptr(), true) != pg_sys::InvalidOid }
}

/// Returns the node numbers of this server and of its peers, or zero outside a mesh.
pub fn numbers() -> Result<(u64, Vec<u64>)> {
    if !is_enabled()? {
        return Ok((0, Vec::new()));
    }
    let read = || pgrx::Spi::get_one::<Vec<i32>>("SELECT pg_catalog.array_agg(node) FROM coldfront._mesh_links()");
    let peers = crate::pg::privilege::as_bootstrap_superuser(read).map_err(|error| ledger::unreadable(&error))?;
    Ok((me()?.number() as u64, peers.into_iter().flatten().map(|node| node as u64).collect()))
}

/// Returns this server's node number.
fn me() -> Result<Node> {
    gucs::node().ok_or_else(|| {
        Error::refused(
            "55000",
            "coldfront: coldfront.node is not set",
            "Give each server a unique number between 1 and 1023.",
        )
    })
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
