//! Tracks consecutive drain failures of a delta, and limits how often they are logged.

/// Maximum length in bytes of the error text, which is kept in shared memory.
const CAUSE_MAX: usize = 600;
/// How long a COMMIT that waits for the lake tolerates transient failures, in microseconds.
const GRACE_PERIOD_US: i64 = 30_000_000;
/// Maximum interval between log messages, in microseconds.
const LOG_INTERVAL_MAX_US: i64 = 3_600_000_000;

#[derive(Clone, Copy)]
pub struct DrainFailures {
    /// Number of consecutive failures.
    pub drains: i64,
    /// Time of the first failure.
    pub since: i64,
    /// Time at which a failure was last logged.
    logged_at: i64,
    length: usize,
    cause: [u8; CAUSE_MAX],
}

impl Default for DrainFailures {
    fn default() -> Self {
        Self { drains: 0, since: 0, logged_at: 0, length: 0, cause: [0; CAUSE_MAX] }
    }
}

impl DrainFailures {
    /// Records a failure and returns whether to log it. The first is logged, and then one whenever the outage has
    /// doubled in length.
    pub fn add(&mut self, now: i64, cause: &str) -> bool {
        if self.drains == 0 {
            self.since = now;
        }
        self.drains += 1;
        self.length = cause.floor_char_boundary(CAUSE_MAX);
        self.cause[..self.length].copy_from_slice(&cause.as_bytes()[..self.length]);
        let should_log =
            self.drains == 1 || now - self.logged_at >= (self.logged_at - self.since).min(LOG_INTERVAL_MAX_US);
        if should_log {
            self.logged_at = now;
        }
        should_log
    }

    pub fn is_persistent(&self, now: i64) -> bool {
        now - self.since >= GRACE_PERIOD_US
    }

    pub fn cause(&self) -> String {
        String::from_utf8_lossy(&self.cause[..self.length]).into_owned()
    }
}
