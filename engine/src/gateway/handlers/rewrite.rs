//! Changes the body of a catalog's answer on its way to the client.

use axum::body::{Body, Bytes};
use axum::http::header::{ACCEPT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE};
use axum::http::response::Parts;
use axum::http::{HeaderValue, Response, StatusCode};

use super::Asked;
use super::deliver::deliver;
use super::forward::upstream_request;
use crate::gateway::api::error_model::error;
use crate::gateway::api::target::Route;
use crate::gateway::registry::Entry;
use crate::gateway::store::body;
use crate::gateway::store::upstream::UpstreamRequest;

/// What to do to a body.
pub struct Rewrite {
    /// What the body holds, for messages.
    pub what: &'static str,
    /// Largest body that is read, in bytes.
    pub max_bytes: usize,
    /// Gives the new body; None leaves it as it is.
    pub change: fn(&[u8]) -> Option<Vec<u8>>,
}

/// An answer with its whole body, or what the client gets instead.
pub type Fetched = Result<(Parts, Bytes), Response<Body>>;

/// Passes a request on, and its answer back with another body, if it is a success.
pub async fn forward(entry: &Entry, route: &Route, mut asked: Asked, rewrite: Rewrite) -> Response<Body> {
    ask_for_plain_text(&mut asked);
    match upstream_request(asked).await {
        Ok(request) => finish(fetch(entry, route, request, &rewrite).await, &rewrite).await,
        Err(refusal) => refusal,
    }
}

/// The answer is going to be read here.
pub fn ask_for_plain_text(asked: &mut Asked) {
    asked.headers.remove(ACCEPT_ENCODING);
}

/// Passes a request on and reads the answer.
pub async fn fetch(entry: &Entry, route: &Route, request: UpstreamRequest, rewrite: &Rewrite) -> Fetched {
    let response = deliver(entry, route, entry.upstream.send(request).await).await;
    if response.status() != StatusCode::OK {
        return Err(response);
    }
    let (parts, body) = response.into_parts();
    match body::collect(body, rewrite.max_bytes).await {
        Ok(bytes) => Ok((parts, bytes)),
        Err(_) => {
            let text = format!("the Iceberg catalog at {} gave half a {}", entry.upstream.address(), rewrite.what);
            Err(error(StatusCode::BAD_GATEWAY, "ServiceFailureException", &text))
        }
    }
}

/// Of an answer that did not come from the catalog just now.
pub fn json_head() -> Parts {
    let mut response = Response::new(());
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response.into_parts().0
}

/// The answer for the client.
pub async fn finish(fetched: Fetched, rewrite: &Rewrite) -> Response<Body> {
    let (mut parts, bytes) = match fetched {
        Ok(answer) => answer,
        Err(refusal) => return refusal,
    };
    let (original, change) = (bytes.clone(), rewrite.change);
    // Not on a thread that moves bytes: a large one takes a while.
    let bytes = match tokio::task::spawn_blocking(move || change(&original)).await {
        Ok(Some(changed)) => changed.into(),
        Ok(None) | Err(_) => bytes,
    };
    parts.headers.insert(CONTENT_LENGTH, bytes.len().into());
    Response::from_parts(parts, Body::from(bytes))
}
