//! Cooperative CPU yielding. A kernel that preempts only on its timer tick lets a busy loop delay other processes by
//! milliseconds.

use std::time::{Duration, Instant};

/// The longest time between yields. A short statement takes about a millisecond, and a context switch microseconds.
const TIME_SLICE: Duration = Duration::from_micros(200);

/// Yields the CPU after each time slice. Call [`Self::offer`] several times per slice.
pub struct CpuYield {
    began: Instant,
}

impl CpuYield {
    pub fn begin() -> Self {
        Self { began: Instant::now() }
    }

    pub fn offer(&mut self) {
        if self.began.elapsed() >= TIME_SLICE {
            std::thread::yield_now();
            self.began = Instant::now();
        }
    }
}
