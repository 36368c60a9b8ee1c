//! The request handlers, one file for each operation. They neither parse HTTP nor open connections.
//!
//! Most requests are passed on unchanged by `forward`.

mod change;
mod commit;
mod config;
mod deliver;
mod drop;
mod forward;
mod head;
mod list_columns;
mod load;
mod namespace;
mod refuse_token;
mod resolve;
mod rewrite;
mod schema_ids;
mod specs;

use std::sync::Arc;

use axum::body::Body;
use axum::http::{HeaderMap, Method, Response};

use super::api::target::Route;
use super::missing;
use super::registry::Entry;
pub use head::STATE;

/// An authenticated request.
pub struct ClientRequest {
    pub method: Method,
    /// From `/v1` on, still encoded.
    pub path_and_query: String,
    /// The headers to forward to the catalog.
    pub headers: HeaderMap,
    pub body: Body,
}

/// Handles one request.
pub async fn answer(entry: Arc<Entry>, route: Route, mut incoming: ClientRequest) -> Response<Body> {
    match route {
        Route::Config => {
            incoming.path_and_query = missing::of_warehouse(&incoming.path_and_query);
            rewrite::forward(&entry, &route, incoming, config::REWRITE).await
        }
        Route::Tokens => refuse_token::post(),
        Route::CommitTable { namespace, table } => commit::table(entry, namespace, table, incoming).await,
        Route::CommitTransaction => commit::transaction(entry, incoming).await,
        Route::Table { namespace, table } if incoming.method == Method::GET => {
            load::load(&entry, namespace, table, incoming).await
        }
        Route::Table { ref namespace, ref table } if incoming.method == Method::DELETE => {
            drop::drop(&entry, &route, namespace, table, incoming).await
        }
        // The response to creating or registering a table is rewritten like that to loading one.
        Route::Tables if incoming.method == Method::POST => {
            rewrite::forward(&entry, &route, incoming, head::REWRITE).await
        }
        Route::Namespace { ref namespace } if incoming.method != Method::POST => {
            namespace::look(&entry, &route, namespace, incoming).await
        }
        Route::Namespaces
        | Route::Namespace { .. }
        | Route::Tables
        | Route::Table { .. }
        | Route::BelowTable
        | Route::Views
        | Route::Other => forward::forward(&entry, &route, incoming).await,
    }
}
