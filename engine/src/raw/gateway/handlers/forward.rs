//! Forwards requests that need no special handling.

use std::time::Duration;

use axum::body::Body;
use axum::http::{Response, StatusCode};

use super::ClientRequest;
use super::deliver::deliver;
use crate::catalog::UpstreamRequest;
use crate::catalog::error_model::error;
use crate::raw::gateway::api::target::Route;
use crate::raw::gateway::registry::Entry;

/// A request is far smaller than this, since even a commit lists snapshots and not files.
const BODY_MAX_BYTES: usize = 64 * 1024 * 1024;
/// DuckDB gives up after 30 seconds, and its own error does not say which service failed.
const ANSWER_LIMIT: Duration = Duration::from_secs(25);

pub async fn forward(entry: &Entry, route: &Route, incoming: ClientRequest) -> Response<Body> {
    let request = match upstream_request(incoming).await {
        Ok(request) => request,
        Err(refusal) => return refusal,
    };
    deliver(entry, route, entry.send(request).await).await
}

/// Reads the body into memory, so that the request can be signed and repeated.
pub async fn upstream_request(incoming: ClientRequest) -> Result<UpstreamRequest, Response<Body>> {
    let ClientRequest { method, path_and_query, headers, body } = incoming;
    match axum::body::to_bytes(body, BODY_MAX_BYTES).await {
        Ok(body) => Ok(UpstreamRequest { method, path_and_query, headers, body, limit: ANSWER_LIMIT }),
        Err(_) => Err(error(StatusCode::BAD_REQUEST, "BadRequestException", "the request body is incomplete")),
    }
}
