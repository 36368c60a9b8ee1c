//! Attaches a gateway lease to DuckDB for the duration of one raw statement.

use coldfront_core::frame::Failure;
use coldfront_core::ident::CATALOG_ALIAS;
use coldfront_core::quote;

use super::{Instance, no_catalog};
use crate::duckdb::Connection;
use crate::gateway::lease::{Lease, View};

/// Dropping it detaches the catalog.
pub struct PrivateCatalog {
    /// The name that replaces `ice` in the statement.
    pub alias: String,
    pub lease: Lease,
    connection: Connection,
}

impl Instance {
    /// The shared catalog must have been attached before, which creates the secret.
    pub fn attach_private(&self, view: View) -> Result<PrivateCatalog, Failure> {
        let began = std::time::Instant::now();
        let registration = self.registration.as_ref().map_err(no_catalog)?;
        let lease = Lease::new(registration, view);
        let (alias, endpoint) = (lease.numbered(CATALOG_ALIAS), lease.numbered(&registration.endpoint));
        let options = [
            ["type", "iceberg"],
            ["endpoint", &endpoint],
            ["secret", "coldfront_catalog"],
            ["access_delegation_mode", "none"],
        ];
        let mut connection = self.database.connect().map_err(|error| self.explain(&error, began))?;
        // The warehouse name is a placeholder, as in `attach::Endpoint`.
        connection.attach_hidden(&alias, "lake", &options).map_err(|error| self.explain(&error, began))?;
        Ok(PrivateCatalog { alias, lease, connection })
    }
}

impl Drop for PrivateCatalog {
    fn drop(&mut self) {
        if let Err(error) = self.connection.execute(&format!("DETACH {}", quote::ident(&self.alias))) {
            tracing::debug!(%error, "could not detach the catalog of a raw statement");
        }
    }
}
