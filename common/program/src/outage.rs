//! Tracks failures that affect all tables, such as a database outage. They are counted, reported by `/healthz`, and
//! retried with backoff regardless of the schedule.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use coldfront_telemetry::http::{self, Health, HttpError, IfInUse};
use coldfront_telemetry::metrics::Metrics;

/// The initial and the maximum retry delay.
const PAUSE: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// The current failure, if any. It is shared with the HTTP server.
#[derive(Clone, Default)]
pub struct Outage(Arc<Mutex<Option<Failure>>>);

struct Failure {
    error: String,
    /// The database was reachable, but every table failed.
    everywhere: bool,
    pause: Duration,
}

impl Outage {
    /// Starts recording `metrics`, and starts the HTTP server with this state as its health check.
    pub fn serve_http(&self, address: SocketAddr, metrics: &Metrics, failures: &'static str) -> Result<(), HttpError> {
        let outage = self.clone();
        let health = move || {
            let error = outage.error();
            let body = format!("{}\n", error.as_deref().unwrap_or("ok"));
            Health { is_healthy: error.is_none(), content_type: "text/plain; charset=utf-8", body }
        };
        let recorder = metrics.install()?;
        // `rate()` misses the event that creates a series.
        ::metrics::counter!(failures).increment(0);
        http::start(address, IfInUse::Fail, recorder, health).map(drop)
    }

    /// Logs an error and counts it as the metric `failures` without labels. Returns the pause before the next try.
    pub fn failed(&self, error: String, failures: &'static str) -> Duration {
        let mut failure = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let pause = failure.as_ref().map_or(PAUSE, |last| (last.pause * 2).min(PAUSE_MAX));
        tracing::error!(retry_s = pause.as_secs(), "{error}");
        ::metrics::counter!(failures).increment(1);
        *failure = Some(Failure { error, everywhere: false, pause });
        pause
    }

    /// Records that a round failed for every table. This does not trigger an early retry.
    pub fn failed_everywhere(&self, tables: usize) {
        let error = format!("the last pass failed for all {tables} tables: see the log, or `status`");
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) =
            Some(Failure { error, everywhere: true, pause: PAUSE });
    }

    /// Records a round that had nothing to do. It clears a connection failure, but not a failure of every table.
    pub fn idle(&self) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take_if(|failure| !failure.everywhere);
    }

    pub fn over(&self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }

    pub fn error(&self) -> Option<String> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).as_ref().map(|failure| failure.error.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tries_become_rarer_until_one_succeeds() {
        let outage = Outage::default();
        let pauses: Vec<u64> = (0..8).map(|_| outage.failed("down".to_owned(), "failures").as_secs()).collect();
        assert_eq!(pauses, [1, 2, 4, 8, 16, 32, 60, 60]);
        assert_eq!(outage.error().as_deref(), Some("down"));
        outage.over();
        assert_eq!((outage.error(), outage.failed(String::new(), "failures")), (None, PAUSE));
        outage.failed_everywhere(3);
        outage.idle();
        assert!(outage.error().unwrap().contains("all 3 tables"));
        outage.failed("down".to_owned(), "failures");
        outage.idle();
        assert_eq!(outage.error(), None);
    }
}
