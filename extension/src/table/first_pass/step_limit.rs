//! Decides when a step of the first pass has done enough.

use std::time::{Duration, Instant};

use crate::{delta::hot_rows, gucs};

/// A step of the copy becomes one file, so it should be long, but it holds back VACUUM, and is lost in a crash.
const STEP_TIME: Duration = Duration::from_secs(10);
/// A step ends early if another session waits for it, and looks for one at this interval.
const WAITERS_INTERVAL: Duration = Duration::from_millis(100);
const CHUNK_BLOCKS_MAX: u32 = 128;

pub struct StepLimit {
    began: Instant,
    next_look: Duration,
}

impl StepLimit {
    pub fn begin() -> Self {
        Self { began: Instant::now(), next_look: WAITERS_INTERVAL }
    }

    /// Returns how many blocks to read before the next test of the limit. The number doubles at first, so that a small step is
    /// not overshot by much.
    pub fn chunk_after(blocks: u32) -> u32 {
        blocks.clamp(1, CHUNK_BLOCKS_MAX)
    }

    /// Whether a step should end that has processed this many rows.
    pub fn is_reached(&mut self, rows: u64) -> bool {
        rows >= gucs::maintenance::pass_batch_rows() || self.began.elapsed() >= STEP_TIME || self.has_waiters()
    }

    pub fn has_waiters(&mut self) -> bool {
        if self.began.elapsed() <= self.next_look {
            return false;
        }
        self.next_look = self.began.elapsed() + WAITERS_INTERVAL;
        hot_rows::blocks_others()
    }
}
