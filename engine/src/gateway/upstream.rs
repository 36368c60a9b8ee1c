//! Connects the gateway's handlers to the shared REST client, and that client to the embedded catalog.

use std::sync::Arc;

use axum::body::Body;
use axum::http::{Response, StatusCode};
use coldfront_lake::LakeError;
use coldfront_lake::catalog::Catalog;
pub use coldfront_lake::rest::Request as UpstreamRequest;
use coldfront_lake::rest::error::ConfigError;
pub use coldfront_lake::rest::error::SendError as UpstreamError;
use coldfront_lake::rest::{Client, LocalCatalog, config};
use coldfront_lake::store::Stores;

use crate::gateway::embedded;
use crate::gateway::problem::ProblemKind;

/// The catalog of one lake.
pub struct Upstream {
    pub catalog: Arc<Catalog>,
    embedded: Option<Arc<embedded::Catalog>>,
}

impl Upstream {
    /// Must be called inside the gateway's runtime.
    pub fn new(stores: Arc<Stores>) -> Result<Self, ConfigError> {
        let embedded = stores.lake.is_embedded().then(|| embedded::Catalog::new(&stores));
        let client = Client::new(stores, embedded.clone().map(local))?;
        Ok(Self { catalog: Arc::new(Catalog::with_client(client)), embedded })
    }

    pub fn client(&self) -> &Client {
        self.catalog.client()
    }

    /// Returns the catalog's `host:port`, for messages.
    pub fn address(&self) -> &str {
        self.client().address()
    }

    /// Classifies and describes a response with status 401 or 403; `said` is the catalog's own message.
    pub fn rejection(&self, status: StatusCode, said: String) -> (ProblemKind, String) {
        if self.embedded.is_some() {
            return (ProblemKind::StoreForbidden, said);
        }
        let error = self.client().error(status.as_u16(), "this request", said);
        let kind = match error {
            LakeError::Anonymous { .. } => ProblemKind::Anonymous,
            LakeError::Unauthorized { .. } => ProblemKind::Unauthorized,
            _ => ProblemKind::Forbidden,
        };
        (kind, error.message())
    }

    pub fn embedded(&self) -> Option<&Arc<embedded::Catalog>> {
        self.embedded.as_ref()
    }

    pub async fn send(&self, mut request: UpstreamRequest) -> Result<Response<Body>, UpstreamError> {
        // DuckDB knows the warehouse only by a placeholder name.
        if request.path_and_query.starts_with("/v1/config?") {
            request.path_and_query = config::path(self.client().warehouse());
        }
        Ok(self.client().send(request).await?.map(Body::from))
    }
}

fn local(catalog: Arc<embedded::Catalog>) -> LocalCatalog {
    Box::new(move |request| {
        let catalog = catalog.clone();
        Box::pin(async move {
            let (head, content) = catalog.answer(request).await.into_parts();
            // The body is already in memory, so reading it cannot fail.
            Response::from_parts(head, axum::body::to_bytes(content, usize::MAX).await.unwrap_or_default())
        })
    })
}
