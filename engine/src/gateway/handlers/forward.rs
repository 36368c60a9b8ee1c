//! Forwards requests that need no special handling.

use axum::body::Body;
use axum::http::{Response, StatusCode};

use super::ClientRequest;
use super::deliver::deliver;
use crate::commit_time::ANSWER_LIMIT;
use crate::gateway::api::error_model::error;
use crate::gateway::api::target::Route;
use crate::gateway::registry::Entry;
use crate::gateway::store::body::RequestBody;
use crate::gateway::store::upstream::UpstreamRequest;

pub async fn forward(entry: &Entry, route: &Route, incoming: ClientRequest) -> Response<Body> {
    let request = match upstream_request(incoming).await {
        Ok(request) => request,
        Err(refusal) => return refusal,
    };
    deliver(entry, route, entry.upstream.send(request).await).await
}

/// Builds the request for the catalog, buffering the body if it is small enough.
pub async fn upstream_request(incoming: ClientRequest) -> Result<UpstreamRequest, Response<Body>> {
    let ClientRequest { method, path_and_query, headers, body, length_bytes } = incoming;
    match RequestBody::gather(length_bytes, body).await {
        Ok(body) => Ok(UpstreamRequest { method, path_and_query, headers, body, limit: ANSWER_LIMIT }),
        Err(_) => Err(error(StatusCode::BAD_REQUEST, "BadRequestException", "the request body is incomplete")),
    }
}
