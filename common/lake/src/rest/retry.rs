//! Decides whether a request may be sent again, and waits before it is.

use std::time::{Duration, Instant};

use backon::{BackoffBuilder, ExponentialBackoff};
use http::Method;

use super::metric;
use super::transport::{Response, TransportError};
use crate::error::answer::{Answer, Outcome};
use crate::net::{Profile, doubling};

/// The pause doubles with each attempt, within these limits.
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(3);

/// The retry state of one request.
pub struct Backoff {
    profile: Profile,
    began: Instant,
    pauses: ExponentialBackoff,
    only_connects: bool,
}

impl Backoff {
    pub fn new(profile: Profile) -> Self {
        Self { profile, began: Instant::now(), pauses: doubling(PAUSE_MIN, PAUSE_MAX).build(), only_connects: false }
    }

    /// Repeats only the attempts to connect, for a caller that must see every response.
    pub fn for_connecting(profile: Profile) -> Self {
        Self { only_connects: true, ..Self::new(profile) }
    }

    /// Pauses and returns true if the request should be sent again. A request that the catalog may have executed is
    /// repeated only if it is a read. Even DELETE is not, because the second attempt would get a 404.
    pub async fn should_retry(&mut self, method: &Method, result: &Result<Response, TransportError>) -> bool {
        let answer = match result {
            Err(TransportError::NotSent(_)) => return self.wait("connect", None).await,
            _ if self.only_connects => return false,
            Err(TransportError::Lost(_)) => return method.is_safe() && self.wait("lost", None).await,
            Ok(response) => Answer::read(response),
        };
        match answer.outcome() {
            Outcome::Retry => self.wait("throttled", answer.retry_after).await,
            Outcome::Unknown => method.is_safe() && self.wait("status", answer.retry_after).await,
            Outcome::Applied | Outcome::Refused | Outcome::LostRace => false,
        }
    }

    /// Pauses before the next attempt, or returns false if there should be none. `cause` labels the metric.
    pub async fn wait(&mut self, cause: &'static str, retry_after: Option<Duration>) -> bool {
        self.wait_before(self.deadline(cause, retry_after), cause, retry_after).await
    }

    /// Returns the latest time for an attempt. It is soon if nothing responds, which covers only a quick restart.
    pub(super) fn deadline(&self, cause: &str, retry_after: Option<Duration>) -> Instant {
        let is_invited = cause == "throttled" || retry_after.is_some();
        let seconds = match self.profile {
            Profile::Batch if is_invited || cause == "status" => 50,
            Profile::Interactive if is_invited => 24,
            Profile::Interactive if cause == "status" => 7,
            _ => 2,
        };
        self.began + Duration::from_secs(seconds)
    }

    /// Like [`Self::wait`], but returns false at once if the pause would end after `deadline`.
    pub(super) async fn wait_before(
        &mut self,
        deadline: Instant,
        cause: &'static str,
        retry_after: Option<Duration>,
    ) -> bool {
        let pause = self.pauses.next().max(retry_after).unwrap_or_default();
        if pause > deadline.saturating_duration_since(Instant::now()) {
            return false;
        }
        metrics::counter!(metric::RETRIES_TOTAL, "cause" => cause).increment(1);
        tokio::time::sleep(pause).await;
        true
    }
}
