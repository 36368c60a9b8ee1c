//! The jobs that a launcher starts for a database, and the entry point of their workers.
//!
//! Each run of a job is a process of its own, so that one that hangs stops no other. It exits when it is done, because a
//! lasting session would block DROP DATABASE.

use std::{
    cell::RefCell,
    ffi::CStr,
    time::{Duration, Instant},
};

use pgrx::{
    bgworkers::{
        BackgroundWorker, BackgroundWorkerBuilder, BgWorkerStartTime, DynamicBackgroundWorker, SignalWakeFlags,
    },
    pg_guard, pg_sys,
};

use super::{
    attempt::{Steps, interruptible},
    drains, maintenance, marks, metrics, publishing, restarts, standby_indexes, statistics, status, unused,
    verification,
};
use crate::{
    gucs::maintenance::{is_enabled, leaves_marks, mark_period, naptime},
    pg::{
        config,
        deadline::{record, watch},
        process,
    },
};

/// How a job treats the statements that wait for it.
pub enum Work {
    /// It has its own rules for locks, and looks for a shutdown between its transactions.
    Managed(fn()),
    /// Each step gives way to a waiting statement and to a shutdown, and gives up after this time.
    Yielding(fn(Steps), Duration),
}

pub struct Job {
    /// The `backend_type` of its workers is `coldfront <name>`.
    pub name: &'static str,
    work: Work,
    settings: &'static [(&'static CStr, &'static CStr)],
    pub is_enabled: fn() -> bool,
    pub period: fn() -> Duration,
    /// Its first round does not wait for the period.
    pub starts_at_once: bool,
    /// It must also tell someone that a database, or the extension in it, is gone.
    pub reports_losses: bool,
}

const fn job(name: &'static str, work: Work, settings: &'static [(&'static CStr, &'static CStr)]) -> Job {
    Job { name, work, settings, is_enabled, period: naptime, starts_at_once: false, reports_losses: false }
}

/// The work can be repeated, so it need not wait for standbys.
const REPEATABLE: &[(&CStr, &CStr)] = &[(c"synchronous_commit", c"local"), (c"lock_timeout", c"2s"), (c"jit", c"off")];
/// A step holds a snapshot, and keeps the other databases waiting.
const STEP_TIMEOUT: Duration = Duration::from_secs(300);

/// The launcher has a schedule of its own for drains.
pub static DRAIN: Job = job("drain", Work::Managed(drains::run), &[]);
pub static MAINTENANCE: Job = job("maintenance", Work::Managed(maintenance::run), REPEATABLE);
/// The expression of an index is its owner's code, which must not keep the other tables from being analyzed.
pub static STATISTICS: Job = job("statistics", Work::Yielding(statistics::run, Duration::from_secs(600)), REPEATABLE);
pub static VERIFICATION: Job = job("verification", Work::Yielding(verification::run, STEP_TIMEOUT), REPEATABLE);
pub static INDEXES: Job =
    job("indexes", Work::Yielding(standby_indexes::run, STEP_TIMEOUT), &[(c"lock_timeout", c"1s")]);
pub static METRICS: Job = Job {
    is_enabled: metrics::are_wanted,
    reports_losses: true,
    ..job("metrics", Work::Yielding(metrics::run, STEP_TIMEOUT), REPEATABLE)
};
pub static STATUS: Job = Job {
    is_enabled: status::is_wanted,
    period: status::period,
    ..job("status", Work::Yielding(status::run, STEP_TIMEOUT), REPEATABLE)
};
pub static MARKS: Job = Job {
    is_enabled: leaves_marks,
    period: mark_period,
    starts_at_once: true,
    ..job("marks", Work::Yielding(marks::run, STEP_TIMEOUT), &[(c"lock_timeout", c"10s")])
};

/// The launcher has a schedule of its own for it. The comparison of a large table's pages cannot be split.
pub static PUBLISHING: Job = job("publishing", Work::Yielding(publishing::run, Duration::from_secs(3600)), PUBLISHED);
/// Readers are pointed only to a state that has been flushed, and the text of a value depends on no setting.
const PUBLISHED: &[(&CStr, &CStr)] = &[
    (c"synchronous_commit", c"local"),
    (c"lock_timeout", c"300ms"),
    (c"jit", c"off"),
    (c"TimeZone", c"UTC"),
    (c"DateStyle", c"ISO, YMD"),
    (c"IntervalStyle", c"postgres"),
    (c"extra_float_digits", c"1"),
    (c"bytea_output", c"hex"),
];

static ALL: [&Job; restarts::JOB_COUNT] =
    [&DRAIN, &MAINTENANCE, &STATISTICS, &VERIFICATION, &INDEXES, &METRICS, &STATUS, &MARKS, &PUBLISHING];

thread_local! {
    /// Since when each job of this launcher has found no free worker slot.
    static WAITS: RefCell<[Option<Instant>; restarts::JOB_COUNT]> = const { RefCell::new([None; restarts::JOB_COUNT]) };
}

impl Job {
    pub fn number(&self) -> usize {
        ALL.iter().position(|job| job.name == self.name).expect("every job is listed")
    }

    /// Returns `None` if no worker slot is free. If that lasts, the workers that one owner can keep busy must make room.
    pub fn start(&self, database: pg_sys::Oid) -> Option<DynamicBackgroundWorker> {
        let worker = start_worker(self.name, "coldfront_job_main", database);
        WAITS.with_borrow_mut(|waits| {
            let since = &mut waits[self.number()];
            if worker.is_some() {
                *since = None;
            } else if since.get_or_insert_with(Instant::now).elapsed() >= watch::timeout() {
                record::request_slot();
            }
        });
        worker
    }
}

/// Starts a worker at an entry point of this library, unless no worker slot is free.
pub fn start_worker(job: &str, function: &str, database: pg_sys::Oid) -> Option<DynamicBackgroundWorker> {
    let name = format!("coldfront {job}");
    BackgroundWorkerBuilder::new(&name)
        .set_library("coldfront")
        .set_function(function)
        .set_type(&name)
        .set_extra(job)
        .enable_spi_access()
        .set_start_time(BgWorkerStartTime::ConsistentState)
        .set_argument(Some(pg_sys::Datum::from(database)))
        .set_notify_pid(std::process::id().cast_signed())
        .load_dynamic()
        .ok()
}

#[pg_guard]
#[unsafe(no_mangle)]
pub extern "C-unwind" fn coldfront_job_main(database: pg_sys::Datum) {
    let job = ALL.iter().find(|job| job.name == BackgroundWorker::get_extra()).expect("the launcher has named a job");
    restarts::inherit(job.number(), (database.value() as u32).into());
    BackgroundWorker::attach_signal_handlers(
        SignalWakeFlags::SIGHUP | SignalWakeFlags::SIGTERM | SignalWakeFlags::SIGCHLD,
    );
    unused::note_while(|| process::connect_worker(database));
    job.settings.iter().for_each(|(name, value)| config::override_setting(name, value));
    match job.work {
        Work::Managed(run) => run(),
        Work::Yielding(run, timeout) => interruptible(|| run(Steps::new(timeout))),
    }
}
