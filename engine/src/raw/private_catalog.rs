//! Attaches a gateway lease to DuckDB for the duration of one raw statement.

use std::sync::Arc;

use coldfront_core::frame::Failure;
use coldfront_core::ident::CATALOG_ALIAS;
use coldfront_core::quote;

use super::RawSql;
use super::gateway::defaults;
use super::gateway::lease::Lease;
use crate::catalog::change::View;
use crate::duckdb::Connection;
use crate::storage::Objects;

/// Dropping it detaches the catalog.
pub struct PrivateCatalog {
    /// The name that replaces `ice` in the statement.
    pub alias: String,
    pub lease: Lease,
    connection: Connection,
    _files: MetadataFiles,
}

/// Metadata files that exist only in memory. Functions such as `iceberg_snapshots()` read a table's metadata file
/// instead of the catalog's response, and no stored file includes the transaction's changes.
struct MetadataFiles {
    objects: Arc<Objects>,
    urls: Vec<String>,
}

impl MetadataFiles {
    fn add(&mut self, view: &mut View) {
        for (table, metadata) in &view.tables {
            let Some(metadata) = metadata else { continue };
            let url = format!("{}/metadata/{}.metadata.json", metadata.location(), uuid::Uuid::new_v4());
            self.objects.hold(&url, defaults::metadata_file(metadata).unwrap_or_default().into());
            view.metadata_files.insert(table.clone(), url.clone());
            self.urls.push(url);
        }
    }
}

impl Drop for MetadataFiles {
    fn drop(&mut self) {
        self.urls.iter().for_each(|url| drop(self.objects.release(url)));
    }
}

impl RawSql {
    /// The shared catalog must have been attached before, which creates the secret.
    pub fn attach_private(&self, mut view: View, sql: &str) -> Result<PrivateCatalog, Failure> {
        let (instance, began) = (&self.instance, std::time::Instant::now());
        let registration = self.registration()?;
        let mut files = MetadataFiles { objects: instance.objects.clone(), urls: Vec::new() };
        if sql.to_ascii_lowercase().contains("iceberg_") {
            files.add(&mut view);
        }
        let lease = Lease::new(registration, view);
        let (alias, endpoint) = (lease.numbered(CATALOG_ALIAS), lease.numbered(&registration.endpoint));
        let options = [
            ["type", "iceberg"],
            ["endpoint", &endpoint],
            ["secret", "coldfront_catalog"],
            ["access_delegation_mode", "none"],
        ];
        let mut connection = instance.database.connect().map_err(|error| instance.explain(&error, began))?;
        // The warehouse name is a placeholder, as in `attach::Endpoint`.
        connection.attach_hidden(&alias, "lake", &options).map_err(|error| instance.explain(&error, began))?;
        Ok(PrivateCatalog { alias, lease, connection, _files: files })
    }
}

impl Drop for PrivateCatalog {
    fn drop(&mut self) {
        if let Err(error) = self.connection.execute(&format!("DETACH {}", quote::ident(&self.alias))) {
            tracing::debug!(%error, "could not detach the catalog of a raw statement");
        }
    }
}
