//! `GET …/namespaces/{namespace}` is DuckDB's existence check. Misses are recorded, because DuckDB may cache them.

use axum::body::Body;
use axum::http::{Response, StatusCode};

use super::ClientRequest;
use super::forward::forward;
use crate::raw::gateway::api::target::Route;
use crate::raw::gateway::registry::Entry;

pub async fn look(entry: &Entry, route: &Route, namespace: &[String], incoming: ClientRequest) -> Response<Body> {
    let response = forward(entry, route, incoming).await;
    if response.status() == StatusCode::NOT_FOUND && entry.lake.embedded().is_none() {
        entry.missing.note(namespace);
    }
    response
}
