//! Converts the catalog's response, or the failure to get one, into the response for the client.
//!
//! Responses are passed on unchanged, with three exceptions:
//! * Authentication and connection failures get a message that names the catalog.
//! * A redirect becomes an error, because following it would bypass the gateway.
//! * If DuckDB would retry a status three times (even for a commit) and then discard the body, the status becomes 502
//!   with the same body. A header keeps the original status.

use axum::body::{Body, Bytes};
use axum::http::header::{CONTENT_ENCODING, CONTENT_LENGTH, LOCATION};
use axum::http::{HeaderName, Response, StatusCode};
use coldfront_core::redact;
use coldfront_lake::error::answer::{Answer, Outcome};

use crate::catalog::UpstreamError;
use crate::catalog::error_model::error;
use crate::catalog::problem::ProblemKind;
use crate::raw::gateway::api::headers::drop_hop_by_hop;
use crate::raw::gateway::api::target::Route;
use crate::raw::gateway::registry::Entry;

/// The header that carries the catalog's status if the gateway replaces it.
const UPSTREAM_STATUS: HeaderName = HeaderName::from_static("x-coldfront-upstream-status");
/// Largest error body that is read, in bytes.
const ERROR_BODY_MAX_BYTES: usize = 256 * 1024;

pub async fn deliver(entry: &Entry, route: &Route, result: Result<Response<Body>, UpstreamError>) -> Response<Body> {
    let mut response = match result {
        Ok(response) => response,
        Err(error) => return missing(entry, route, &error),
    };
    entry.lake.problems.answered();
    drop_hop_by_hop(response.headers_mut());
    let status = response.status();
    if status == StatusCode::UNAUTHORIZED || status == StatusCode::FORBIDDEN {
        return rejected(entry, response).await;
    }
    if status.is_server_error() || duckdb_retries(status) {
        return failing(entry, response).await;
    }
    if status.is_redirection() && status != StatusCode::NOT_MODIFIED {
        return redirected(entry, &response);
    }
    if status == StatusCode::NOT_FOUND && matches!(route, Route::Config | Route::Namespaces) {
        return no_warehouse(entry, response).await;
    }
    if status.is_client_error() && !matches!(status, StatusCode::BAD_REQUEST | StatusCode::NOT_FOUND) {
        return refused(entry, response).await;
    }
    response
}

/// Records a permanent refusal, which DuckDB's message does not distinguish from a lost race.
async fn refused(entry: &Entry, response: Response<Body>) -> Response<Body> {
    let (response, answer) = read(response).await;
    if answer.outcome() == Outcome::Refused && entry.lake.embedded().is_none() {
        entry.lake.problems.record(ProblemKind::Refusing, entry.lake.client().error(&answer, "raw SQL").message());
    }
    response
}

/// Whether DuckDB retries a request that gets this status (`HTTPResponse::ShouldRetry`).
fn duckdb_retries(status: StatusCode) -> bool {
    matches!(status.as_u16(), 408 | 418 | 429 | 500 | 503 | 504)
}

fn missing(entry: &Entry, route: &Route, problem: &UpstreamError) -> Response<Body> {
    let text = redact::mask(&problem.to_string(), entry.lake.client().secrets());
    let (status, kind, exception) = match problem {
        UpstreamError::Unreachable { .. } => {
            (StatusCode::BAD_GATEWAY, ProblemKind::Unreachable, "ServiceUnavailableException")
        }
        UpstreamError::Lost { .. } => {
            let commit = matches!(route, Route::CommitTable { .. } | Route::CommitTransaction);
            let exception = if commit { "CommitStateUnknownException" } else { "ServiceUnavailableException" };
            (StatusCode::BAD_GATEWAY, ProblemKind::Unreachable, exception)
        }
        UpstreamError::Rejected { .. } => {
            (StatusCode::UNAUTHORIZED, ProblemKind::Unauthorized, "NotAuthorizedException")
        }
    };
    entry.lake.problems.record(kind, text.clone());
    error(status, exception, &text)
}

async fn rejected(entry: &Entry, response: Response<Body>) -> Response<Body> {
    let status = response.status();
    let (kind, text) = entry.lake.rejection(&read(response).await.1);
    let exception = match kind {
        ProblemKind::Anonymous | ProblemKind::Unauthorized => "NotAuthorizedException",
        _ => "ForbiddenException",
    };
    entry.lake.problems.record(kind, text.clone());
    error(status, exception, &text)
}

async fn failing(entry: &Entry, response: Response<Body>) -> Response<Body> {
    let status = response.status();
    let (mut response, answer) = read(response).await;
    let reason = answer.message.as_ref().map(|_| entry.lake.client().said(&answer));
    let at = entry.lake.address();
    let text = match &reason {
        Some(reason) if entry.lake.embedded().is_some() => reason.clone(),
        Some(reason) => format!("the Iceberg catalog at {at} failed with {status}: {reason}"),
        None => format!("the Iceberg catalog at {at} failed with {status}"),
    };
    let kind = match entry.lake.embedded() {
        Some(_) => ProblemKind::StoreFailing,
        None => ProblemKind::Failing(status.as_u16()),
    };
    entry.lake.problems.record(kind, text.clone());
    if reason.is_none() || answer.error_type.is_none() {
        // The body is empty or a proxy's error page, which an Iceberg client cannot parse.
        response = error(status, "ServiceFailureException", &text);
    }
    if duckdb_retries(status) {
        *response.status_mut() = StatusCode::BAD_GATEWAY;
        response.headers_mut().insert(UPSTREAM_STATUS, status.as_u16().into());
    }
    response
}

fn redirected(entry: &Entry, response: &Response<Body>) -> Response<Body> {
    let (at, status) = (entry.lake.address(), response.status());
    let to = response.headers().get(LOCATION).and_then(|to| to.to_str().ok()).unwrap_or("nowhere");
    let to = redact::mask(to.split('?').next().unwrap_or_default(), entry.lake.client().secrets());
    let text = format!("the Iceberg catalog at {at} redirects to {to}: set coldfront.catalog_url to the new address");
    entry.lake.problems.record(ProblemKind::Failing(status.as_u16()), text.clone());
    error(StatusCode::BAD_GATEWAY, "ServiceFailureException", &text)
}

async fn no_warehouse(entry: &Entry, response: Response<Body>) -> Response<Body> {
    let (response, answer) = read(response).await;
    let (at, warehouse) = (entry.lake.address(), entry.lake.client().warehouse());
    let reason = entry.lake.client().said(&answer);
    let text = format!("the Iceberg catalog at {at} has no warehouse \"{warehouse}\": {reason}");
    entry.lake.problems.record(ProblemKind::NoWarehouse, text);
    response
}

/// Buffers an error response.
async fn read(response: Response<Body>) -> (Response<Body>, Answer) {
    let (mut parts, body) = response.into_parts();
    let bytes = axum::body::to_bytes(body, ERROR_BODY_MAX_BYTES).await.unwrap_or_else(|_| {
        parts.headers.remove(CONTENT_ENCODING);
        Bytes::new()
    });
    // The length in a HEAD response describes a body that is not sent, so leave it unchanged.
    if !bytes.is_empty() {
        parts.headers.insert(CONTENT_LENGTH, bytes.len().into());
    }
    let response = Response::from_parts(parts, bytes);
    let answer = Answer::read(&response);
    (response.map(Body::from), answer)
}
