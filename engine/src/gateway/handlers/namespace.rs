//! `GET …/namespaces/{namespace}`, by which DuckDB asks whether there is one. It may remember those that are missing.

use axum::body::Body;
use axum::http::{Response, StatusCode};

use super::Asked;
use super::forward::forward;
use crate::gateway::api::target::Route;
use crate::gateway::registry::Entry;

pub async fn look(entry: &Entry, route: &Route, namespace: &[String], asked: Asked) -> Response<Body> {
    let response = forward(entry, route, asked).await;
    if response.status() == StatusCode::NOT_FOUND && entry.upstream.embedded().is_none() {
        entry.missing.note(namespace);
    }
    response
}
