//! Decides between two steps of a pass whether it goes on, waits, or leaves the rest to its next turn.

use std::time::{Duration, Instant};

use crate::db::{During, LockRetries};
use crate::error::Result;
use crate::work::Work;

/// After this time, an automatic pass lets the other tables, the compactor and the other databases have their turn.
const TURN: Duration = Duration::from_secs(60);
/// While a standby is slow to replay, a pass pauses for at most this many times as long as its last step took.
const REPLAY_PAUSE_FACTOR: u32 = 4;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub struct Pace {
    began: Instant,
}

impl Pace {
    pub fn begin() -> Self {
        Self { began: Instant::now() }
    }

    pub fn renew(&mut self) {
        self.began = Instant::now();
    }

    /// Waits until the standbys and the WAL archive have caught up, and returns whether the turn goes on. The wait ends with
    /// an error after as long as that for a lock.
    pub async fn allows_more(&self, work: &mut Work<'_>, last_step: Duration) -> Result<bool> {
        let (what, began) = ("waiting for the WAL to be passed on", Instant::now());
        let mut tries = LockRetries::new(work.settings.lock_wait);
        loop {
            let query = sqlx::query_as("SELECT reason, is_urgent FROM coldfront._pass_brake()");
            match query.fetch_one(&mut work.connection).await.during(what)? {
                (Some::<String>(reason), Some(true)) => tries.skip(what, reason).await?,
                (Some(_), _) if began.elapsed() < last_step * REPLAY_PAUSE_FACTOR => {
                    tokio::time::sleep(POLL_INTERVAL).await
                }
                _ => return Ok(!work.settings.is_automatic || self.began.elapsed() < TURN),
            }
        }
    }
}
