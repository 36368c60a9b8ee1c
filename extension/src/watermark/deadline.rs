//! Limits the wait for a watermark.

use std::time::{Duration, Instant};

use coldfront_core::sqlstate;

use crate::{error::Error, gucs};

/// The end of a wait, according to `coldfront.watermark_timeout_ms`.
pub struct Deadline {
    began: Instant,
    limit: Duration,
}

impl Deadline {
    pub fn start() -> Self {
        Self { began: Instant::now(), limit: gucs::watermark_timeout() }
    }

    pub fn has_passed(&self) -> bool {
        self.began.elapsed() >= self.limit
    }

    pub fn error(&self, what: &str, detail: String, hint: &str) -> Error {
        Error::Refused {
            sqlstate: sqlstate::QUERY_CANCELED,
            message: format!("coldfront: {what} within {} ms", self.limit.as_millis()),
            detail: Some(detail),
            hint: Some(hint.into()),
        }
    }
}

pub fn too_late() -> Error {
    Error::refused(
        sqlstate::SERIALIZATION_FAILURE,
        "coldfront: the transaction's snapshot may be older than the watermark",
        "Retry the transaction. SET LOCAL coldfront.min_watermark must precede its first query.",
    )
}
