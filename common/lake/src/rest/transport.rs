//! Sends one HTTP request once, and distinguishes a request that was not sent from a response that was lost.

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::{HeaderMap, Method};
use object_store::client::HttpRequest;

use crate::error::answer::{Answer, Outcome};
use crate::net::{Http, root_cause};

/// The largest response that is read: the metadata of a table with about a hundred thousand snapshots.
const RESPONSE_MAX_BYTES: usize = 256 * 1024 * 1024;

/// A request to the catalog.
#[derive(Clone)]
pub struct Request {
    pub method: Method,
    /// Starts with `/v1` and is percent-encoded.
    pub path_and_query: String,
    pub headers: HeaderMap,
    pub body: Bytes,
    /// How long all attempts together may wait for the response to start.
    pub limit: Duration,
}

impl Request {
    pub(super) fn path(&self) -> &str {
        self.path_and_query.split('?').next().unwrap_or_default()
    }
}

pub type Response = http::Response<Bytes>;

/// The cause is one line without a URL or a credential.
#[derive(Debug, thiserror::Error)]
pub enum TransportError {
    #[error("{0}")]
    NotSent(String),
    #[error("the connection was lost after the request was sent ({0})")]
    Lost(String),
}

pub async fn send(http: &Http, request: HttpRequest, limit: Duration) -> Result<Response, TransportError> {
    let client = http.client().map_err(TransportError::NotSent)?;
    let (server, is_read) = (http.server(request.uri()), request.method().is_safe());
    let request = reqwest::Request::try_from(request.map(|body| body.as_bytes().cloned().unwrap_or_default()));
    let request = request.map_err(|error| TransportError::NotSent(root_cause(&error)))?;
    let execute = async { client.execute(request).await };
    let watched = async {
        let Some(server) = &server else { return Ok(execute.await) };
        server.admit().await.map_err(|silent| TransportError::NotSent(silent.to_string()))?;
        let outcome = server.watch(client, is_read, execute, reqwest::Error::is_connect).await;
        outcome.map_err(|silent| TransportError::Lost(silent.to_string()))
    };
    let mut incoming = match tokio::time::timeout(limit, watched).await {
        Ok(Ok(Ok(response))) => response,
        Ok(Ok(Err(error))) if error.is_connect() => return Err(TransportError::NotSent(root_cause(&error))),
        Ok(Ok(Err(error))) => return Err(TransportError::Lost(root_cause(&error))),
        Ok(Err(error)) => return Err(error),
        Err(_) => return Err(TransportError::Lost(format!("no response within {:.0} s", limit.as_secs_f32()))),
    };
    let truncated = |_| TransportError::Lost("the response was truncated".to_owned());
    let mut body = BytesMut::new();
    while let Some(chunk) = incoming.chunk().await.map_err(truncated)? {
        body.extend_from_slice(&chunk);
        if body.len() > RESPONSE_MAX_BYTES {
            return Err(TransportError::Lost("the response is too large".to_owned()));
        }
    }
    let mut response = Response::new(body.freeze());
    *response.status_mut() = incoming.status();
    *response.headers_mut() = std::mem::take(incoming.headers_mut());
    if let Some(server) = server {
        let is_busy = |answer: Answer| answer.outcome() == Outcome::Retry || answer.retry_after.is_some();
        server.note_status(response.status(), response.status().is_server_error() && is_busy(Answer::read(&response)));
    }
    Ok(response)
}
