//! Starts the workers of the periodic jobs, for each database in turn.

use std::time::{Duration, Instant};

use pgrx::{
    bgworkers::{BackgroundWorker, DynamicBackgroundWorker},
    pg_sys::Oid,
};

use super::{databases, jobs::Job, long_pass, overdue, restarts, unused};
use crate::catalog::relocation::is_running;

/// Most workers find nothing to do, and end within this time. Only few of those may run at once, so that parallel queries
/// keep their worker slots. One that takes longer no longer holds up the others.
pub const BRIEF: Duration = Duration::from_millis(500);

pub struct Started {
    pub process: DynamicBackgroundWorker,
    pub began: Instant,
}

impl Started {
    pub fn now(process: DynamicBackgroundWorker) -> Self {
        Self { process, began: Instant::now() }
    }

    pub fn is_running(&self) -> bool {
        is_running(&self.process)
    }

    pub fn is_brief(&self) -> bool {
        self.began.elapsed() < BRIEF && self.is_running()
    }
}

/// The state of one job.
struct Round {
    job: &'static Job,
    /// The first round is due at once if this is `None`.
    began: Option<Instant>,
    /// The databases that may have had the extension when the round began.
    used: Option<Vec<Oid>>,
    /// The databases that the round has yet to visit.
    remaining: Vec<Oid>,
    worker: Option<Started>,
    /// The database of that worker.
    visited: Oid,
}

impl Round {
    /// Returns how long the job has nothing to start. The end of a worker wakes the launcher earlier.
    fn rest(&mut self) -> Duration {
        let period = (self.job.period)();
        let hands_over = |worker: &mut Started| {
            worker.process.pid().is_ok_and(|pid| long_pass::hands_over(pid, self.visited, worker.began.elapsed()))
        };
        if self.worker.take_if(hands_over).is_some() {
            self.remaining.push(self.visited);
        }
        if self.worker.take_if(|worker| !worker.is_running()).is_some() {
            self.remaining.extend(restarts::unfinished_database(self.job.number()));
        }
        if !(self.job.is_enabled)() || (self.worker.is_none() && self.remaining.is_empty()) {
            overdue::note_on_time(self.job);
        }
        if !(self.job.is_enabled)() || self.worker.is_some() {
            period
        } else {
            self.began
                .filter(|_| self.remaining.is_empty())
                .map_or(Duration::ZERO, |it| period.saturating_sub(it.elapsed()))
        }
    }

    /// Starts the next worker. Returns false if no slot is free.
    fn advance(&mut self) -> bool {
        let existing = BackgroundWorker::transaction(databases);
        let used = unused::without_unused(existing.clone());
        if self.remaining.is_empty() {
            let has_lost =
                self.used.as_ref().is_none_or(|former| former.iter().any(|database| !used.contains(database)));
            self.remaining = if self.job.reports_losses && has_lost { existing } else { used.clone() };
            (self.began, self.used) = (Some(Instant::now()), Some(used));
        } else {
            let wanted = if self.job.reports_losses { existing } else { used };
            self.remaining.retain(|database| wanted.contains(database));
        }
        let Some(&database) = self.remaining.last() else { return true };
        (self.worker, self.visited) = (self.job.start(database).map(Started::now), database);
        self.worker.is_some() && self.remaining.pop().is_some()
    }
}

/// The jobs of a launcher, beginning with the one that has waited longest.
pub struct Rounds(Vec<Round>);

impl Rounds {
    pub fn new(jobs: &[&'static Job]) -> Self {
        let began = |job: &Job| (!job.starts_at_once).then(Instant::now);
        Self(
            jobs.iter()
                .map(|job| Round {
                    job,
                    began: began(job),
                    used: None,
                    remaining: Vec::new(),
                    worker: None,
                    visited: Oid::INVALID,
                })
                .collect(),
        )
    }

    /// Starts a worker if one is due. Returns how long the caller may sleep.
    pub fn advance(&mut self) -> Duration {
        for _ in 0..self.0.len() {
            let Some(due) = self.0.iter_mut().position(|round| round.rest().is_zero()) else { break };
            if self.0.iter().filter_map(|round| round.worker.as_ref()).any(Started::is_brief) {
                return BRIEF;
            }
            let has_found_slot = self.0[due].advance();
            self.0[due..].rotate_left(1);
            if !has_found_slot {
                return BRIEF * 2;
            }
        }
        self.0.iter_mut().map(Round::rest).min().unwrap_or(Duration::MAX)
    }
}
