//! `POST /v1/oauth/tokens` is rejected. The gateway hands out neither its own tokens nor the catalog's.

use axum::body::Body;
use axum::http::{Response, StatusCode};

use crate::catalog::error_model::error;

pub fn post() -> Response<Body> {
    error(
        StatusCode::NOT_FOUND,
        "NotFoundException",
        "the ColdFront gateway does not issue tokens: keep using the current one",
    )
}
