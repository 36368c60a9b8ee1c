//! Several servers write the same cold tables: a writer waits for its turn among those of all servers.
//!
//! Who comes first is decided in the crate `coldfront-bakery`; `docs/internals/bakery.md` tells how. Here is what the decisions need of
//! PostgreSQL. All of them are taken on this server's [`loopback`], a connection to itself, so that they are committed at once,
//! whatever becomes of the writer's transaction.

mod claims;
mod decisions;
mod ledger;
mod loopback;
mod members;

use coldfront_bakery::Node;
use pgrx::{pg_extern, pg_sys};

use crate::{
    error::{Error, OrRaise, Result},
    gucs,
};

pub use claims::{assert_claims, assert_definition_applied, claim, has_claims, release};

/// Whether writers of this server wait for those of others. A server on its own has no publication of claims.
pub fn is_enabled() -> Result<bool> {
    // SAFETY: a look-up in the system caches with a valid C string, in a transaction.
    let is_member = unsafe { pg_sys::get_publication_oid(c"coldfront_claims".as_ptr(), true) != pg_sys::InvalidOid };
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
                format!("Set {setting} in postgresql.conf, or leave the others with coldfront.mesh_leave()."),
            ));
        }
    }
    Ok(is_member)
}

/// This server's number among the others.
fn me() -> Result<Node> {
    gucs::node().ok_or_else(|| {
        Error::refused(
            "55000",
            "coldfront: coldfront.node is not set",
            "Give each server a number of its own, 1 to 1023.",
        )
    })
}

/// This server's number, zero for none.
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
