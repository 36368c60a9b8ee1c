//! Rewrites the body of a catalog response before it reaches the client.

use axum::body::{Body, Bytes};
use axum::http::header::{ACCEPT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE};
use axum::http::response::Parts;
use axum::http::{HeaderValue, Response, StatusCode};

use super::ClientRequest;
use super::deliver::deliver;
use super::forward::upstream_request;
use crate::catalog::UpstreamRequest;
use crate::catalog::error_model::error;
use crate::raw::gateway::api::target::Route;
use crate::raw::gateway::registry::Entry;

/// A transformation of a response body.
pub struct Rewrite {
    /// A description of the body, for error messages.
    pub what: &'static str,
    /// Largest body that is read, in bytes.
    pub max_bytes: usize,
    /// Returns the new body, or `None` to leave it unchanged.
    pub change: fn(&[u8]) -> Option<Vec<u8>>,
}

/// A buffered successful response, or the error response for the client.
pub type Fetched = Result<(Parts, Bytes), Response<Body>>;

/// Forwards a request, and rewrites the response if it is successful.
pub async fn forward(entry: &Entry, route: &Route, mut incoming: ClientRequest, rewrite: Rewrite) -> Response<Body> {
    disable_compression(&mut incoming);
    match upstream_request(incoming).await {
        Ok(request) => finish(fetch(entry, route, request, &rewrite).await, &rewrite).await,
        Err(refusal) => refusal,
    }
}

/// Disables compression, because the gateway has to parse the response.
pub fn disable_compression(incoming: &mut ClientRequest) {
    incoming.headers.remove(ACCEPT_ENCODING);
}

/// Forwards a request and buffers the response.
pub async fn fetch(entry: &Entry, route: &Route, request: UpstreamRequest, rewrite: &Rewrite) -> Fetched {
    let response = deliver(entry, route, entry.send(request).await).await;
    if response.status() != StatusCode::OK {
        return Err(response);
    }
    let (parts, body) = response.into_parts();
    match axum::body::to_bytes(body, rewrite.max_bytes).await {
        Ok(bytes) => Ok((parts, bytes)),
        Err(_) => {
            let text =
                format!("the Iceberg catalog at {} sent an incomplete {} response", entry.lake.address(), rewrite.what);
            Err(error(StatusCode::BAD_GATEWAY, "ServiceFailureException", &text))
        }
    }
}

/// Returns the status and headers for a cached response.
pub fn json_head() -> Parts {
    let mut response = Response::new(());
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response.into_parts().0
}

/// Applies the rewrite and builds the response for the client.
pub async fn finish(fetched: Fetched, rewrite: &Rewrite) -> Response<Body> {
    let (mut parts, bytes) = match fetched {
        Ok(answer) => answer,
        Err(refusal) => return refusal,
    };
    let (original, change) = (bytes.clone(), rewrite.change);
    // Rewriting a large body would block a worker thread of the runtime.
    let bytes = match tokio::task::spawn_blocking(move || change(&original)).await {
        Ok(Some(changed)) => changed.into(),
        Ok(None) | Err(_) => bytes,
    };
    parts.headers.insert(CONTENT_LENGTH, bytes.len().into());
    Response::from_parts(parts, Body::from(bytes))
}
