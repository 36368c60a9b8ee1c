//! Counts the requests to a catalog that fail for good. Retries say little about that: a request that hangs has none,
//! and a healthy catalog causes some.

use std::time::{Duration, Instant};

use super::metric;
use super::transport::Response;
use crate::error::answer::{Answer, Outcome};
use crate::error::rest::SendError;

/// A caller that gives up sooner than this says nothing about the catalog.
const ABANDONED_MIN: Duration = Duration::from_secs(2);

/// Awaits a request with all its attempts. It also counts if the future is dropped, as by a statement timeout.
pub async fn counted(request: impl Future<Output = Result<Response, SendError>>) -> Result<Response, SendError> {
    let mut waiting = Waiting(Some(Instant::now()));
    let result = request.await;
    waiting.0.take();
    if let Some(cause) = cause(&result) {
        count(cause);
    }
    result
}

fn cause(result: &Result<Response, SendError>) -> Option<&'static str> {
    match result {
        Err(SendError::Unreachable { .. }) => Some("connect"),
        Err(SendError::Lost { .. }) => Some("lost"),
        Err(SendError::Rejected { .. }) => Some("credentials"),
        Ok(response) if response.status().is_success() => None,
        Ok(response) if matches!(response.status().as_u16(), 401 | 419) => Some("credentials"),
        Ok(response) => match Answer::read(response).outcome() {
            Outcome::Retry => Some("throttled"),
            Outcome::Unknown => Some("status"),
            Outcome::Applied | Outcome::Refused | Outcome::LostRace => None,
        },
    }
}

fn count(cause: &'static str) {
    metrics::counter!(metric::FAILURES_TOTAL, "cause" => cause).increment(1);
}

/// The start of a request that has no result yet.
struct Waiting(Option<Instant>);

impl Drop for Waiting {
    fn drop(&mut self) {
        if self.0.is_some_and(|began| began.elapsed() >= ABANDONED_MIN) {
            count("abandoned");
        }
    }
}
