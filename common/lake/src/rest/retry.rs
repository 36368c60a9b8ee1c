//! Decides whether a request may be sent again, and waits before it is.

use std::time::{Duration, Instant};

use http::Method;
use http::header::RETRY_AFTER;

use super::metric;
use super::transport::{Response, TransportError};
use crate::net::Profile;

/// The pauses between attempts. Together they last under two seconds, which covers a quick restart of the catalog.
const PAUSES_MS: [u64; 5] = [50, 100, 200, 400, 800];
/// A batch program that is throttled pauses this many times longer, since giving up a commit wastes all its files.
const THROTTLED_BATCH_FACTOR: u32 = 12;

/// The retry state of one request.
pub struct Backoff {
    profile: Profile,
    began: Instant,
    retries: usize,
}

impl Backoff {
    pub fn new(profile: Profile) -> Self {
        Self { profile, began: Instant::now(), retries: 0 }
    }

    /// Pauses and returns true if the request should be sent again. A request that the catalog may have executed is
    /// repeated only if it is a read. Even DELETE is not, because the second attempt would get a 404.
    pub async fn should_retry(&mut self, method: &Method, result: &Result<Response, TransportError>) -> bool {
        let is_read = method.is_safe();
        let cause = match result.as_ref().map(|response| response.status().as_u16()) {
            Ok(429) => "throttled",
            Ok(502..=504) if is_read => "status",
            Ok(500) if is_read && self.profile == Profile::Batch => "status",
            Err(TransportError::NotSent(_)) => "connect",
            Err(TransportError::Lost(_)) if is_read => "lost",
            _ => return false,
        };
        self.wait(cause, result.as_ref().ok().and_then(retry_after)).await
    }

    /// Pauses before the next attempt, or returns false if there should be none. `cause` labels the metric.
    pub async fn wait(&mut self, cause: &'static str, retry_after: Option<Duration>) -> bool {
        let Some(mut pause) = PAUSES_MS.get(self.retries).copied().map(Duration::from_millis) else { return false };
        if self.profile == Profile::Batch && cause == "throttled" {
            pause *= THROTTLED_BATCH_FACTOR;
        }
        let pause = pause.max(retry_after.unwrap_or_default());
        let last_attempt_s = match (self.profile, retry_after) {
            (Profile::Interactive, None) => 2,
            (Profile::Interactive, Some(_)) => 10,
            (Profile::Batch, _) => 50,
        };
        if self.began.elapsed().saturating_add(pause) > Duration::from_secs(last_attempt_s) {
            return false;
        }
        self.retries += 1;
        metrics::counter!(metric::RETRIES_TOTAL, "cause" => cause).increment(1);
        tokio::time::sleep(pause).await;
        true
    }
}

/// Reads a `Retry-After` header in seconds. The form with a date is rare and is ignored.
fn retry_after(response: &Response) -> Option<Duration> {
    response.headers().get(RETRY_AFTER)?.to_str().ok()?.trim().parse().ok().map(Duration::from_secs)
}
