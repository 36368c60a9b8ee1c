//! The catalog of the embedded lake, which serves Iceberg REST requests if no external catalog is configured.
//!
//! Only PostgreSQL knows a table's current metadata file, which it stores in an ordinary table. A backend reads the
//! location with its own snapshot and sends it to the engine, and raw SQL sees that state through its lease. This
//! catalog therefore has no tables of its own, and needs no connection to PostgreSQL.

mod routes;

use std::sync::Arc;

use axum::body::Body;
use axum::http::{Response, StatusCode};
use coldfront_lake::embedded::{Error, Files};
use coldfront_lake::store::Stores;

use super::UpstreamRequest;
use super::error_model::error;
use super::table::TableMetadata;

/// The catalog of one DuckDB instance.
pub struct Catalog {
    pub files: Files,
}

/// A rejected request, in the terms of the REST protocol.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct Refusal {
    status: StatusCode,
    /// Name of the exception that a Java client would throw.
    exception: &'static str,
    message: String,
}

impl Refusal {
    fn new(status: StatusCode, exception: &'static str, message: impl Into<String>) -> Self {
        Self { status, exception, message: message.into() }
    }

    fn bad_request(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "BadRequestException", message)
    }

    fn no_table(name: &str) -> Self {
        Self::new(StatusCode::NOT_FOUND, "NoSuchTableException", format!("there is no table {name}"))
    }

    /// A storage failure or a damaged file.
    fn broken(message: impl Into<String>) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, "ServiceFailureException", message)
    }
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        match error {
            Error::Refused(message) => Self::bad_request(message),
            Error::Conflict(message) => Self::new(StatusCode::CONFLICT, "CommitFailedException", message),
            Error::Denied(message) => Self::new(StatusCode::FORBIDDEN, "ForbiddenException", message),
            Error::Broken(message) | Error::Lost(message) => Self::broken(message),
        }
    }
}

impl Catalog {
    /// Must be called inside the runtime that will serve the catalog.
    pub fn new(stores: &Arc<Stores>) -> Arc<Self> {
        Arc::new(Self { files: Files::of(stores) })
    }

    /// Handles a request as a remote catalog would.
    pub async fn answer(self: &Arc<Self>, request: UpstreamRequest) -> Response<Body> {
        let UpstreamRequest { method, path_and_query, body, .. } = request;
        let catalog = self.clone();
        // Reading and syncing files must not block the runtime's worker threads.
        let served =
            tokio::task::spawn_blocking(move || routes::serve(&catalog, &method, &path_and_query, &body)).await;
        match served {
            Ok(Ok(body)) => Response::new(Body::from(body.to_string())),
            Ok(Err(refusal)) => error(refusal.status, refusal.exception, &refusal.message),
            Err(_) => {
                error(StatusCode::INTERNAL_SERVER_ERROR, "ServiceFailureException", "the embedded catalog failed")
            }
        }
    }

    /// The text of a metadata file.
    pub fn metadata(&self, location: &str) -> Result<Vec<u8>, Refusal> {
        Ok(self.files.read(location)?)
    }

    /// The table whose metadata file is `location`.
    pub fn table(&self, location: &str) -> Result<TableMetadata, Refusal> {
        let text = self.files.read(location)?;
        serde_json::from_slice(&text).map_err(|e| Refusal::broken(format!("could not parse {location}: {e}")))
    }
}
