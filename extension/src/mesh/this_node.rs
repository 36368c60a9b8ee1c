//! Tells whether this server belongs to a mesh, and under which number.

use coldfront_bakery::Node;

use crate::{
    error::{Error, Result},
    gucs,
    pg::catalog,
};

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
                format!("coldfront: this server shares its Iceberg tables with others, but {setting} is not set"),
                format!("Set {setting} in postgresql.conf, or leave the mesh with coldfront.mesh_leave()."),
            ));
        }
    }
    Ok(is_member)
}

/// Like [`is_enabled`], but does not check the settings.
pub fn is_member() -> bool {
    catalog::has_publication(c"coldfront_claims")
}

/// Returns this server's node number.
pub(super) fn me() -> Result<Node> {
    gucs::node().ok_or_else(|| {
        Error::refused(
            "55000",
            "coldfront: coldfront.node is not set",
            "Give each server a unique number between 1 and 1023.",
        )
    })
}
