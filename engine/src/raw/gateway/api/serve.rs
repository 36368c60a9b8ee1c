//! Accepts and authenticates requests, and dispatches them to their handlers.

use std::sync::Arc;
use std::time::Instant;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{Method, Response, StatusCode};
use axum::serve::ListenerExt;
use coldfront_core::ident::LEASE_MARK;
use tokio::net::TcpListener;

use super::headers;
use super::target::{self, Route};
use crate::catalog::error_model::error;
use crate::metrics;
use crate::raw::gateway::handlers::{self, ClientRequest};
use crate::raw::gateway::registry::Registry;

/// Serves until the runtime ends.
pub async fn serve(listener: TcpListener, registry: Arc<Registry>) {
    // Responses are small and the client waits for each, so Nagle's algorithm would add 40 ms per request.
    let listener = listener.tap_io(|stream| {
        if let Err(error) = stream.set_nodelay(true) {
            tracing::debug!(%error, "could not set TCP_NODELAY");
        }
    });
    let router = Router::new().fallback(handle).with_state(registry);
    if let Err(error) = axum::serve(listener, router).await {
        tracing::error!(%error, "the Iceberg gateway stopped listening");
    }
}

async fn handle(State(registry): State<Arc<Registry>>, request: Request) -> Response<Body> {
    let started = Instant::now();
    let method = request.method().clone();
    let (route, response) = dispatch(&registry, request).await;
    let method = label(&method);
    let status = response.status().as_u16().to_string();
    ::metrics::counter!(metrics::GATEWAY_REQUESTS_TOTAL, "method" => method, "route" => route, "status" => status)
        .increment(1);
    ::metrics::histogram!(metrics::GATEWAY_REQUEST_SECONDS, "method" => method, "route" => route)
        .record(started.elapsed().as_secs_f64());
    response
}

async fn dispatch(registry: &Registry, request: Request) -> (&'static str, Response<Body>) {
    let (parts, body) = request.into_parts();
    let path_and_query = parts.uri.path_and_query().map(ToString::to_string).unwrap_or_default();
    let Some((id, path_and_query)) = target::split(&path_and_query) else {
        return ("none", error(StatusCode::NOT_FOUND, "NotFoundException", "this path does not belong to a lake"));
    };
    let (id, lease) = id.split_once(LEASE_MARK).map_or((id, None), |(id, number)| (id, Some(number)));
    let Some(entry) = registry.authenticate(id, headers::bearer(&parts.headers)) else {
        let message = "invalid token for the ColdFront gateway";
        return ("none", error(StatusCode::UNAUTHORIZED, "NotAuthorizedException", message));
    };
    let path = path_and_query.split('?').next().unwrap_or_default();
    let route = Route::of(&parts.method, path);
    let label = route.label();
    let incoming = ClientRequest {
        method: parts.method,
        path_and_query: path_and_query.to_owned(),
        headers: headers::to_catalog(parts.headers),
        body,
    };
    let response = match lease.and_then(|number| entry.leases.get(number)) {
        Some(lease) => {
            handlers::leased::answer(&entry, &lease, route, incoming).await.unwrap_or_else(|refusal| refusal)
        }
        None => handlers::answer(&entry, route, incoming).await,
    };
    (label, response)
}

/// Maps unknown methods to one label, so that a client cannot create new time series.
fn label(method: &Method) -> &'static str {
    match *method {
        Method::GET => "GET",
        Method::HEAD => "HEAD",
        Method::POST => "POST",
        Method::DELETE => "DELETE",
        _ => "other",
    }
}
