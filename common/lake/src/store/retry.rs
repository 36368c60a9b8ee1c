//! Decides how long a request to a store is repeated.
//!
//! A store that asks for patience gets it until a time limit. One that is down or broken gets only the few attempts of
//! `object_store`, so that an outage is reported quickly.

use std::time::{Duration, Instant};

use backon::{BackoffBuilder, ExponentialBackoff};
use object_store::{BackoffConfig, RetryConfig};

use crate::net::{Profile, doubling};

const OUTAGE_RETRIES: usize = 5;
const PAUSE_MIN: Duration = Duration::from_millis(100);

/// Returns the longest pause, and the time after which no attempt begins.
fn limits(profile: Profile) -> (Duration, Duration) {
    match profile {
        Profile::Interactive => (Duration::from_secs(1), Duration::from_secs(40)),
        Profile::Batch => (Duration::from_secs(5), Duration::from_secs(180)),
    }
}

pub(super) fn for_outages(profile: Profile) -> RetryConfig {
    let (max_backoff, retry_timeout) = limits(profile);
    let backoff = BackoffConfig { max_backoff, ..BackoffConfig::default() };
    RetryConfig { max_retries: OUTAGE_RETRIES, retry_timeout, backoff }
}

/// The pauses of one request to a busy store.
pub(super) struct Backoff {
    pauses: ExponentialBackoff,
    deadline: Instant,
}

impl Backoff {
    pub fn new(profile: Profile) -> Self {
        let (pause_max, total) = limits(profile);
        // The jitter lengthens a pause by half on average.
        let pauses = doubling(PAUSE_MIN * 2 / 3, pause_max * 2 / 3).with_jitter().build();
        Self { pauses, deadline: Instant::now() + total }
    }

    /// Pauses, and returns whether there is time for another attempt. It never gives up before the deadline, because
    /// `object_store` would then repeat the request at once, in spite of `retry_after`.
    pub async fn wait(&mut self, retry_after: Option<Duration>) -> bool {
        let pause = self.pauses.next().max(retry_after).unwrap_or_default();
        let left = self.deadline.saturating_duration_since(Instant::now());
        tokio::time::sleep(pause.min(left)).await;
        pause < left
    }
}
