//! The launcher of a primary. It starts the [periodic jobs](super::rounds), and the drains: every `coldfront.drain_ms`, and
//! immediately if a delta is large or a COMMIT is waiting for the lake.
//!
//! If drains fail, their workers start at least [`BACKOFF`] apart, with exponential backoff. Databases are queued when there
//! are not enough free worker slots.

use std::{
    collections::{HashMap, VecDeque},
    time::{Duration, Instant},
};

use pgrx::{
    bgworkers::{BackgroundWorker, SignalWakeFlags},
    pg_guard,
    pg_sys::{self, Oid},
};

use super::{
    databases, jobs,
    refreshes::Schedule,
    reload_config,
    rounds::{Rounds, Started},
    sweep::Sweeps,
    unused, upkeep,
};
use crate::{delta::shmem, gucs, pg::process};

/// How often the launcher wakes if periodic drains are disabled.
const IDLE: Duration = Duration::from_secs(10);
/// Minimum time between the starts of two workers for urgent drains. It doubles, up to [`BACKOFF_MAX`], while the
/// database remains urgent.
const BACKOFF: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(8);
/// The number of [brief](super::rounds::BRIEF) workers beyond which only urgent drains start.
const BRIEF_DRAINS_MAX: usize = 2;

#[pg_guard]
#[unsafe(no_mangle)]
pub extern "C-unwind" fn coldfront_drains_main(_arg: pg_sys::Datum) {
    BackgroundWorker::attach_signal_handlers(SignalWakeFlags::SIGHUP | SignalWakeFlags::SIGTERM);
    process::connect_worker_to_cluster();
    shmem::register_launcher();
    // The findings of a standby may be out of date.
    unused::forget();
    if !upkeep::after_start(BackgroundWorker::transaction(databases)) {
        return;
    }
    let periodic =
        [&jobs::MARKS, &jobs::METRICS, &jobs::MAINTENANCE, &jobs::STATISTICS, &jobs::VERIFICATION, &jobs::STATUS];
    let (mut drains, mut rounds, mut sweeps) = (Drains::new(), Rounds::new(&periodic), Sweeps::new());
    let mut refreshes = Schedule::new(BackgroundWorker::transaction(databases));
    // The latch is also set when a worker starts or exits.
    while BackgroundWorker::wait_latch(
        [drains.rest(), rounds.advance(), sweeps.advance(), refreshes.advance()].into_iter().min(),
    ) {
        reload_config();
        // Urgent drains would otherwise take every slot that becomes free.
        rounds.advance();
        drains.advance();
    }
}

/// The most recent drain of a database.
struct Drain {
    worker: Started,
    /// Minimum time from this worker's start to that of the next.
    pause: Duration,
}

struct Drains {
    latest: HashMap<Oid, Drain>,
    queue: VecDeque<Oid>,
    round_began: Instant,
    is_urgent: bool,
    /// No worker could be started since the last round began.
    is_stalled: bool,
}

impl Drains {
    fn new() -> Self {
        Self {
            latest: HashMap::new(),
            queue: VecDeque::new(),
            round_began: Instant::now(),
            is_urgent: false,
            is_stalled: false,
        }
    }

    fn until_next_round(&self) -> Duration {
        gucs::drain_every().unwrap_or(IDLE).saturating_sub(self.round_began.elapsed())
    }

    /// Returns how long the launcher may sleep.
    fn rest(&self) -> Duration {
        let has_work = self.is_urgent || !self.queue.is_empty();
        if has_work { self.until_next_round().min(BACKOFF / 10) } else { self.until_next_round() }
    }

    fn advance(&mut self) {
        let urgent = shmem::urgent();
        for (_, drain) in self.latest.iter_mut().filter(|(database, _)| !urgent.contains(database)) {
            drain.pause = BACKOFF;
        }
        self.is_urgent = !urgent.is_empty();
        let is_time = self.until_next_round().is_zero();
        if is_time {
            self.round_began = Instant::now();
            shmem::note_round();
        }
        if self.is_urgent || (is_time && gucs::drain_every().is_some()) || !self.queue.is_empty() {
            self.enqueue(&urgent, is_time);
            self.start(&urgent);
        }
    }

    fn enqueue(&mut self, urgent: &[Oid], is_time: bool) {
        let existing = BackgroundWorker::transaction(databases);
        shmem::retain_databases(&existing);
        let used = unused::without_unused(existing.clone());
        let wanted: Vec<_> = existing.into_iter().filter(|it| used.contains(it) || urgent.contains(it)).collect();
        self.queue.retain(|database| wanted.contains(database));
        if is_time && !self.queue.is_empty() && self.is_stalled {
            pgrx::warning!("coldfront: could not start a drain worker; increase max_worker_processes");
        }
        self.is_stalled |= is_time;
        for database in wanted {
            let is_due = match self.latest.get(&database) {
                Some(drain) if drain.worker.is_running() => false,
                Some(drain) if !is_time => urgent.contains(&database) && drain.worker.began.elapsed() >= drain.pause,
                _ => is_time || urgent.contains(&database),
            };
            if is_due && !self.queue.contains(&database) {
                self.queue.push_back(database);
            }
        }
    }

    fn start(&mut self, urgent: &[Oid]) {
        loop {
            let may_start_any = self.latest.values().filter(|drain| drain.worker.is_brief()).count() < BRIEF_DRAINS_MAX;
            let Some(at) = self.queue.iter().position(|database| may_start_any || urgent.contains(database)) else {
                return;
            };
            let database = self.queue[at];
            let Some(process) = jobs::DRAIN.start(database) else { return };
            self.queue.remove(at);
            self.is_stalled = false;
            let pause = self.latest.get(&database).map_or(BACKOFF, |last| (last.pause * 2).min(BACKOFF_MAX));
            self.latest.insert(database, Drain { worker: Started::now(process), pause });
        }
    }
}
