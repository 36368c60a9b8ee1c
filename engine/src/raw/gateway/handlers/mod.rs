//! The request handlers, one file for each operation. They neither parse HTTP nor open connections.
//!
//! Most requests are passed on unchanged by `forward`.

mod config;
mod deliver;
mod forward;
mod head;
pub mod leased;
mod load;
mod namespace;
mod refuse_token;
mod rewrite;
mod schema_ids;
mod specs;

use axum::body::Body;
use axum::http::{HeaderMap, Method, Response, StatusCode};

use super::api::target::Route;
use super::registry::Entry;
use crate::catalog::error_model::error;

/// An authenticated request.
pub struct ClientRequest {
    pub method: Method,
    /// From `/v1` on, still encoded.
    pub path_and_query: String,
    /// The headers to forward to the catalog.
    pub headers: HeaderMap,
    pub body: Body,
}

/// Handles a request that does not belong to a lease, and therefore to no transaction that could publish a change.
pub async fn answer(entry: &Entry, route: Route, incoming: ClientRequest) -> Response<Body> {
    match route {
        Route::Config => rewrite::forward(entry, &route, incoming, config::REWRITE).await,
        Route::Tokens => refuse_token::post(),
        _ if !incoming.method.is_safe() => {
            let message = "raw SQL can change a table only if the statement itself names it as ice.namespace.table";
            error(StatusCode::BAD_REQUEST, "BadRequestException", message)
        }
        Route::Table { namespace, table } if incoming.method == Method::GET => {
            load::load(entry, namespace, table, incoming).await
        }
        Route::Namespace { ref namespace } => namespace::look(entry, &route, namespace, incoming).await,
        _ => forward::forward(entry, &route, incoming).await,
    }
}
