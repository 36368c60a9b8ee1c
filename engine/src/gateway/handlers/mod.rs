//! What the requests mean, one file per verb. This layer neither parses HTTP nor opens connections.
//!
//! Most of the protocol is passed on as it is (`forward`). Verbs that need more have their own file.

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

/// A request whose sender is known.
pub struct Asked {
    pub method: Method,
    /// From `/v1` on, still encoded.
    pub path_and_query: String,
    /// What may go to the catalog.
    pub headers: HeaderMap,
    pub body: Body,
    /// Length of the body, if the client told it.
    pub length_bytes: Option<u64>,
}

/// Answers one request.
pub async fn answer(entry: Arc<Entry>, route: Route, mut asked: Asked) -> Response<Body> {
    match route {
        Route::Config => {
            asked.path_and_query = missing::of_warehouse(&asked.path_and_query);
            rewrite::forward(&entry, &route, asked, config::REWRITE).await
        }
        Route::Tokens => refuse_token::post(),
        Route::CommitTable { namespace, table } => commit::table(entry, namespace, table, asked).await,
        Route::CommitTransaction => commit::transaction(entry, asked).await,
        Route::Table { namespace, table } if asked.method == Method::GET => {
            load::load(&entry, namespace, table, asked).await
        }
        Route::Table { ref namespace, ref table } if asked.method == Method::DELETE => {
            drop::drop(&entry, &route, namespace, table, asked).await
        }
        // A table that is created or registered is shown like one that is loaded.
        Route::Tables if asked.method == Method::POST => rewrite::forward(&entry, &route, asked, head::REWRITE).await,
        Route::Namespace { ref namespace } if asked.method != Method::POST => {
            namespace::look(&entry, &route, namespace, asked).await
        }
        Route::Namespaces
        | Route::Namespace { .. }
        | Route::Tables
        | Route::Table { .. }
        | Route::BelowTable
        | Route::Views
        | Route::Other => forward::forward(&entry, &route, asked).await,
    }
}
