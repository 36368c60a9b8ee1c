//! Drains of a delta that fail one after the other: since when, why, and when to say so again.

/// Longest account of a cause, in bytes. It lives in shared memory.
const CAUSE_MAX: usize = 600;
/// For how long those who wait for the lake put up with what may pass, in microseconds.
const PATIENCE_US: i64 = 30_000_000;
/// The log is told at least so often.
const SILENCE_MAX_US: i64 = 3_600_000_000;

#[derive(Clone, Copy)]
pub struct Failing {
    /// How many there were.
    pub drains: i64,
    /// When the first of them failed.
    pub since: i64,
    /// When the log had one of them last.
    told: i64,
    length: usize,
    cause: [u8; CAUSE_MAX],
}

impl Default for Failing {
    fn default() -> Self {
        Self { drains: 0, since: 0, told: 0, length: 0, cause: [0; CAUSE_MAX] }
    }
}

impl Failing {
    /// Notes one more. Returns whether the log should have it: the first, and then each time that they last twice as long.
    pub fn add(&mut self, now: i64, cause: &str) -> bool {
        if self.drains == 0 {
            self.since = now;
        }
        self.drains += 1;
        self.length = cause.floor_char_boundary(CAUSE_MAX);
        self.cause[..self.length].copy_from_slice(&cause.as_bytes()[..self.length]);
        let is_news = self.drains == 1 || now - self.told >= (self.told - self.since).min(SILENCE_MAX_US);
        if is_news {
            self.told = now;
        }
        is_news
    }

    pub fn is_lasting(&self, now: i64) -> bool {
        now - self.since >= PATIENCE_US
    }

    pub fn cause(&self) -> String {
        String::from_utf8_lossy(&self.cause[..self.length]).into_owned()
    }
}
