//! Starts a worker for each database in turn, by default every `coldfront.maintenance_naptime`.
//!
//! The launcher of drains does this, which saves a permanent worker slot.

use std::time::{Duration, Instant};

use pgrx::{bgworkers::DynamicBackgroundWorker, pg_sys};

use super::{long_pass, start_worker};
use crate::{catalog::relocation::is_running, gucs::maintenance::naptime};

pub struct Rounds {
    job: &'static str,
    is_enabled: fn() -> bool,
    period: fn() -> Duration,
    /// The first round is due at once if this is `None`.
    began: Option<Instant>,
    /// The databases that the current round has yet to visit.
    remaining: Vec<pg_sys::Oid>,
    worker: Option<DynamicBackgroundWorker>,
}

impl Rounds {
    pub fn new(job: &'static str, is_enabled: fn() -> bool) -> Self {
        Self { job, is_enabled, period: naptime, began: Some(Instant::now()), remaining: Vec::new(), worker: None }
    }

    /// Begins a round after each `period`.
    pub fn every(self, period: fn() -> Duration) -> Self {
        Self { period, ..self }
    }

    /// Begins the first round at once, and the others after each `period`.
    pub fn starting_now(self, period: fn() -> Duration) -> Self {
        Self { period, began: None, ..self }
    }

    /// Starts the next worker if it is due. Returns how long the caller may sleep; the end of a worker wakes it.
    pub fn advance(&mut self, databases: impl FnOnce() -> Vec<pg_sys::Oid>) -> Duration {
        let period = (self.period)();
        self.worker.take_if(|worker| worker.pid().is_ok_and(long_pass::has_stepped_aside));
        if !(self.is_enabled)() || self.worker.as_ref().is_some_and(is_running) {
            return period;
        }
        if self.remaining.is_empty() {
            if let Some(rest) = self.began.and_then(|began| period.checked_sub(began.elapsed())) {
                return rest;
            }
            (self.began, self.remaining) = (Some(Instant::now()), databases());
        } else {
            let existing = databases();
            self.remaining.retain(|database| existing.contains(database));
        }
        self.worker = self.remaining.last().and_then(|database| start_worker(self.job, *database));
        if self.worker.is_some() {
            self.remaining.pop();
        }
        period
    }
}
