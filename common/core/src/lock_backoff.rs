//! Decides for how long background work may make other sessions queue behind its request for a lock. The extension's
//! `pg/lock_queue.rs` explains the method, reads the clock and does the waiting.

use std::time::{Duration, Instant};

/// Starving work may make others queue for its delay divided by this number, up to the following time.
const DELAY_DIVISOR: u32 = 10;
const STARVING_QUEUE_TIME_MAX: Duration = Duration::from_secs(10);
/// If that fails, the usual limit applies for this many times as long as they have queued.
const REST_FACTOR: u32 = 5;
const PAUSE_MIN: Duration = Duration::from_millis(100);

/// The history of a request that has not been granted yet.
///
/// It is kept in shared memory, so it must contain no pointer. It must contain no `Option` either, because Valgrind would
/// report a value that another process has stored in the uninitialized payload of `None`.
#[derive(Clone, Copy)]
pub struct Backoff {
    /// When the delay of the work began.
    since: Instant,
    /// How long the latest attempt has queued in vain.
    queued: Duration,
    /// No attempt may exceed the usual limit before this time.
    rests_until: Instant,
}

/// The limits of one round, which waits for the current holders of a lock and may then join its queue.
pub struct Round {
    /// How long other sessions may have to queue if the work is not starving.
    usual: Duration,
    /// How long they may have to queue because of the work's delay. The round may also wait that long for the holders.
    pub earned: Duration,
    /// How long the previous attempt has queued in vain.
    queued: Duration,
}

impl Backoff {
    pub fn new(now: Instant) -> Self {
        Self { since: now, queued: Duration::ZERO, rests_until: now }
    }

    /// Returns the limits of a round that begins now.
    pub fn round(&self, now: Instant, usual: Duration) -> Round {
        let earned = if now < self.rests_until { Duration::ZERO } else { (now - self.since) / DELAY_DIVISOR };
        Round { usual, earned: earned.min(STARVING_QUEUE_TIME_MAX.max(usual)), queued: self.queued }
    }

    /// Notes that the same holders have blocked the work since `began`. A single long transaction earns nothing, because
    /// no queue would have helped against it.
    pub fn note_wait(&mut self, began: Instant, now: Instant) {
        if now - began > STARVING_QUEUE_TIME_MAX {
            self.since = now;
        }
    }

    /// Notes that an attempt has queued in vain. `was_extended` says that it was allowed more than the usual time.
    pub fn note_failure(&mut self, queued: Duration, was_extended: bool, now: Instant) {
        self.queued = queued;
        if was_extended {
            self.rests_until = now + REST_FACTOR * queued;
        }
    }
}

impl Round {
    /// Returns for how long to queue after the holders took this long to end, or `None` if they were too slow.
    pub fn queue_time(&self, took: Duration) -> Option<Duration> {
        let limit = self.earned.max(self.usual);
        // The next holders probably need about as long as the last ones.
        (took <= limit).then(|| (2 * took.max(self.queued)).clamp(self.usual, limit))
    }
}

/// Returns the pause after a failed attempt, which gives other sessions as much time as they have lost.
pub fn pause_after(queued: Duration) -> Duration {
    queued.clamp(PAUSE_MIN, STARVING_QUEUE_TIME_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const USUAL: Duration = Duration::from_millis(100);
    const SECOND: Duration = Duration::from_secs(1);

    /// Returns the history of work that has been delayed for this many seconds, and the time at their end.
    fn delayed(seconds: u32) -> (Backoff, Instant) {
        let start = Instant::now();
        (Backoff::new(start), start + seconds * SECOND)
    }

    #[test]
    fn new_work_queues_for_the_usual_time_and_only_after_quick_holders() {
        let (backoff, now) = delayed(0);
        let round = backoff.round(now, USUAL);
        assert_eq!(round.queue_time(Duration::ZERO), Some(USUAL));
        assert_eq!(round.queue_time(USUAL), Some(USUAL));
        assert_eq!(round.queue_time(2 * USUAL), None);
    }

    #[test]
    fn work_earns_a_tenth_of_its_delay_up_to_ten_seconds() {
        for (delay, earned) in [(0, 0), (30, 3), (3600, 10)] {
            let (backoff, now) = delayed(delay);
            assert_eq!(backoff.round(now, USUAL).earned, earned * SECOND);
        }
    }

    #[test]
    fn starving_work_queues_twice_as_long_as_the_holders_took_within_its_limit() {
        let (backoff, now) = delayed(30);
        let round = backoff.round(now, USUAL);
        assert_eq!(round.queue_time(SECOND), Some(2 * SECOND));
        assert_eq!(round.queue_time(2 * SECOND), Some(3 * SECOND));
        assert_eq!(round.queue_time(4 * SECOND), None);
    }

    #[test]
    fn a_usual_time_above_ten_seconds_is_neither_shortened_nor_extended() {
        let (backoff, now) = delayed(3600);
        let round = backoff.round(now, 30 * SECOND);
        assert_eq!(round.earned, 30 * SECOND);
        assert_eq!(round.queue_time(20 * SECOND), Some(30 * SECOND));
    }

    #[test]
    fn a_failure_doubles_the_next_queue_time_of_starving_work() {
        let (mut backoff, now) = delayed(30);
        backoff.note_failure(USUAL, false, now);
        assert_eq!(backoff.round(now, USUAL).queue_time(Duration::ZERO), Some(2 * USUAL));
    }

    #[test]
    fn after_an_extended_attempt_the_usual_limit_applies_for_five_times_as_long() {
        let (mut backoff, now) = delayed(30);
        backoff.note_failure(SECOND, true, now);
        assert_eq!(backoff.round(now + 4 * SECOND, USUAL).queue_time(USUAL), Some(USUAL));
        assert_eq!(backoff.round(now + 5 * SECOND, USUAL).queue_time(USUAL), Some(2 * SECOND));
    }

    #[test]
    fn a_holder_that_stays_for_over_ten_seconds_resets_the_delay() {
        let (mut backoff, now) = delayed(30);
        backoff.note_wait(now - 10 * SECOND, now);
        assert_eq!(backoff.round(now, USUAL).earned, 3 * SECOND);
        backoff.note_wait(now - 11 * SECOND, now);
        assert_eq!(backoff.round(now, USUAL).earned, Duration::ZERO);
    }

    #[test]
    fn the_pause_is_as_long_as_the_failed_attempt_within_bounds() {
        assert_eq!([Duration::ZERO, SECOND, 60 * SECOND].map(pause_after), [PAUSE_MIN, SECOND, 10 * SECOND]);
    }
}
