//! The error body of the Iceberg REST protocol.

use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderValue, Response, StatusCode};
use serde::Serialize;

/// `IcebergErrorResponse`.
#[derive(Serialize)]
pub struct ErrorResponse {
    pub error: ErrorModel,
}

#[derive(Serialize)]
pub struct ErrorModel {
    pub message: String,
    /// Name of the exception that a Java client would throw.
    #[serde(rename = "type")]
    pub kind: String,
    pub code: u16,
}

/// Builds an error response that originates in the engine.
pub fn error(status: StatusCode, kind: &str, message: &str) -> Response<Body> {
    let body = ErrorResponse {
        error: ErrorModel { message: message.to_owned(), kind: kind.to_owned(), code: status.as_u16() },
    };
    let mut response = Response::new(Body::from(serde_json::to_vec(&body).unwrap_or_default()));
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}
