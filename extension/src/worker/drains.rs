//! Schedules drains for the write path `wal`: every `coldfront.drain_ms`, and immediately if a delta is large or a
//! COMMIT is waiting for the lake.
//!
//! A launcher starts one worker per database. The worker exits when it is done, because a lasting session would block
//! DROP DATABASE. If drains fail, workers start at least [`BACKOFF`] apart, with exponential backoff. Databases are
//! queued when there are not enough free worker slots.

use std::{
    collections::{HashMap, VecDeque},
    time::{Duration, Instant},
};

use pgrx::{
    PgTryBuilder, Spi,
    bgworkers::{BackgroundWorker, BackgroundWorkerStatus, DynamicBackgroundWorker, SignalWakeFlags},
    pg_guard,
    pg_sys::{self, panic::CaughtError},
};

use super::{
    attempt::{attempt, roll_back, try_transaction},
    databases, metrics, reload_config,
    rounds::Rounds,
    start_worker, status, sweep,
    visit::Visit,
};
use crate::{
    catalog::{embedded, lake_summary, table::Table},
    delta::{self, shmem},
    engine::transaction,
    error::OrRaise,
    gucs,
    pg::{catalog, process},
    table::summary,
};

/// How often the launcher wakes if periodic drains are disabled.
const IDLE: Duration = Duration::from_secs(10);
/// Minimum time between the starts of two workers for urgent drains. It doubles, up to [`BACKOFF_MAX`], while the
/// database remains urgent.
const BACKOFF: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(8);
/// How long a worker stays for the next COMMIT that waits for the lake. It exceeds [`BACKOFF`], so that the backoff
/// never delays a COMMIT.
const LINGER: Duration = Duration::from_millis(1500);
/// How long a worker yields to open writers before it retries a drain that a COMMIT is waiting for.
const RETRY_DELAY: Duration = Duration::from_millis(300);
/// How long a worker waits for the writers of one table before it turns to the next.
const LOCK_TIMEOUT: Duration = Duration::from_millis(500);
/// The number of rounds between two refreshes of all summaries.
const SUMMARY_ROUNDS: u32 = 30;
/// How often a lingering worker checks for waiters.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The most recent worker of a database.
struct Worker {
    process: DynamicBackgroundWorker,
    began: Instant,
    /// Minimum time from this worker's start to that of the next.
    pause: Duration,
}

impl Worker {
    fn is_running(&self) -> bool {
        matches!(self.process.pid(), Ok(_) | Err(BackgroundWorkerStatus::NotYetStarted))
    }
}

/// Entry point of the launcher.
#[pg_guard]
#[unsafe(no_mangle)]
pub extern "C-unwind" fn coldfront_drains_main(_arg: pg_sys::Datum) {
    BackgroundWorker::attach_signal_handlers(SignalWakeFlags::SIGHUP | SignalWakeFlags::SIGTERM);
    BackgroundWorker::connect_worker_to_spi(None, None);
    shmem::register_launcher();
    if !crate::worker::upkeep::after_start(BackgroundWorker::transaction(databases)) {
        return;
    }
    let mut workers: HashMap<pg_sys::Oid, Worker> = HashMap::new();
    let mut last = Instant::now();
    let mut is_urgent = false;
    let mut queue: VecDeque<pg_sys::Oid> = VecDeque::new();
    // True if no worker could be started since the last round began.
    let mut is_stalled = false;
    let mut rounds = [
        Rounds::new("metrics", metrics::are_wanted),
        Rounds::new("maintenance", gucs::maintenance::is_enabled),
        Rounds::new("statistics", gucs::maintenance::is_enabled),
        Rounds::new("verification", gucs::maintenance::is_enabled),
        Rounds::new("marks", gucs::maintenance::leaves_marks).starting_now(gucs::maintenance::mark_period),
        Rounds::new("status", status::is_wanted).every(status::period),
    ];
    // A sweep belongs to no database.
    let mut sweeps = Rounds::new("sweep", || true);
    let due_sweeps = || Vec::from_iter(BackgroundWorker::transaction(sweep::is_due).then_some(pg_sys::InvalidOid));
    loop {
        let pauses = rounds.iter_mut().map(|job| job.advance(|| BackgroundWorker::transaction(databases)));
        let mut pause = pauses.fold(until_next_round(last), Duration::min).min(sweeps.advance(due_sweeps));
        if is_urgent || !queue.is_empty() {
            pause = pause.min(BACKOFF / 10);
        }
        // The latch is also set when a worker starts or exits.
        if !BackgroundWorker::wait_latch(Some(pause)) {
            return;
        }
        reload_config();
        let urgent = shmem::urgent();
        for (_, worker) in workers.iter_mut().filter(|(database, _)| !urgent.contains(database)) {
            worker.pause = BACKOFF;
        }
        is_urgent = !urgent.is_empty();
        let is_time = until_next_round(last).is_zero();
        if is_time {
            last = Instant::now();
            shmem::note_round();
        }
        let is_due = is_urgent || (is_time && gucs::drain_every().is_some());
        if !is_due && queue.is_empty() {
            continue;
        }
        let databases = BackgroundWorker::transaction(databases);
        shmem::retain_databases(&databases);
        queue.retain(|database| databases.contains(database));
        if is_time && !queue.is_empty() && is_stalled {
            pgrx::warning!("coldfront: could not start a drain worker; increase max_worker_processes");
        }
        for database in databases {
            let is_due = match workers.get(&database) {
                Some(worker) if worker.is_running() => false,
                Some(worker) if !is_time => urgent.contains(&database) && worker.began.elapsed() >= worker.pause,
                _ => is_time || urgent.contains(&database),
            };
            if is_due && !queue.contains(&database) {
                queue.push_back(database);
            }
        }
        is_stalled |= is_time;
        while let Some(&database) = queue.front()
            && let Some(process) = start_worker("drain", database)
        {
            queue.pop_front();
            is_stalled = false;
            let pause = workers.get(&database).map_or(BACKOFF, |last| (last.pause * 2).min(BACKOFF_MAX));
            workers.insert(database, Worker { process, began: Instant::now(), pause });
        }
    }
}

/// Returns the time until the next periodic round.
fn until_next_round(last: Instant) -> Duration {
    gucs::drain_every().unwrap_or(IDLE).saturating_sub(last.elapsed())
}

/// The outcome of draining a database, ordered from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    Done,
    /// Open transactions have changed rows of some relation.
    InUse,
    Failed,
}

/// Entry point of a worker. Drains one database, and lingers if a COMMIT is or was waiting for the lake.
#[pg_guard]
#[unsafe(no_mangle)]
pub extern "C-unwind" fn coldfront_drain_main(database: pg_sys::Datum) {
    BackgroundWorker::attach_signal_handlers(SignalWakeFlags::SIGHUP | SignalWakeFlags::SIGTERM);
    process::connect_worker(database);
    super::recovery::run(false);
    crate::worker::upkeep::run(false);
    loop {
        reload_config();
        let had_waiters = shmem::has_waiters();
        let visit = Visit::begin();
        let outcome = visit.as_ref().map_or(Outcome::Done, drain_all);
        BackgroundWorker::transaction(delta::forget_empty);
        visit.inspect(report_metrics);
        refresh_summaries();
        let pause = match outcome {
            _ if shmem::recovery_request().is_some() => return,
            Outcome::Done if had_waiters => LINGER,
            Outcome::InUse if shmem::has_waiters() => RETRY_DELAY,
            _ => return,
        };
        let began = Instant::now();
        while outcome == Outcome::InUse || !shmem::has_waiters() {
            if !BackgroundWorker::wait_latch(Some(POLL_INTERVAL)) {
                return;
            }
            if began.elapsed() >= pause {
                break;
            }
        }
        if !shmem::has_waiters() {
            return;
        }
    }
}

/// Drains the non-empty deltas, or only the urgent ones if periodic drains are disabled. Returns the worst outcome.
///
/// Each drain leaves about four objects for the recovery window, however few rows it moves. Only `coldfront.drain_tables`
/// small backlogs are therefore drained, beginning with the oldest, and the others wait for a later round.
fn drain_all(visit: &Visit) -> Outcome {
    let mut worst = Outcome::Done;
    let mut deltas = visit.deltas.clone();
    deltas.sort_by_cached_key(|delta| shmem::small_backlog_since(*delta));
    for delta in deltas {
        if BackgroundWorker::sigterm_received() {
            return Outcome::Failed;
        }
        let Some(relation) = BackgroundWorker::transaction(|| visit.inspect(delta)) else { continue };
        let name = relation.clone();
        if shmem::can_wait(delta) || (gucs::drain_every().is_none() && !shmem::urgent_here().contains(&delta)) {
            continue;
        }
        let is_small = shmem::small_backlog_since(delta).is_some();
        if is_small && gucs::drain_tables().is_some_and(|limit| shmem::count_small_drains(0) >= limit) {
            continue;
        }
        // Requests made after this point are served by the next drain.
        let begun = shmem::begin(delta);
        let outcome = PgTryBuilder::new(|| {
            BackgroundWorker::transaction(|| drain(&relation));
            Outcome::Done
        })
        .catch_others(|error| {
            roll_back();
            report(&name, &begun, &error)
        })
        .execute();
        // A table that cannot be drained remains the oldest, and must not use up the turns of the others.
        shmem::count_small_drains(usize::from(is_small && outcome == Outcome::Done));
        worst = worst.max(outcome);
    }
    visit.end();
    worst
}

/// Refreshes the summaries that statements have asked for. A standby cannot ask, so now and then all summaries are refreshed
/// that other programs could have outdated unnoticed.
fn refresh_summaries() {
    let mut deltas = shmem::take_summary_requests();
    if gucs::drain_every().is_some_and(|round| shmem::take_summary_round(round * SUMMARY_ROUNDS)) {
        deltas.extend(
            attempt(|| match lake_summary::is_installed() && !embedded::is_used() {
                true => Spi::get_one::<Vec<pg_sys::Oid>>(include_str!("../../sql/query/summarized_deltas.sql")),
                false => Ok(None),
            })
            .into_iter()
            .flatten(),
        );
    }
    deltas.sort_by_key(|delta| delta.to_u32());
    deltas.dedup();
    let refresh = |delta: pg_sys::Oid| {
        try_transaction(|| {
            let table = (catalog::relation_kind(delta) != 0).then(|| delta::heap_part::of_delta(delta)).flatten();
            table.and_then(Table::find).map_or(Ok(()), |table| summary::refresh(&table.iceberg())).or_raise();
            Ok(())
        })
    };
    for cause in deltas.into_iter().filter_map(|delta: pg_sys::Oid| refresh(delta).err()) {
        pgrx::debug1!("coldfront: could not refresh the summary of a cold tier: {cause}");
    }
}

/// Sends delta metrics to the engine. Errors are ignored, because failing drains already report an engine outage.
fn report_metrics(visit: &Visit) {
    let send = |only: Option<&[pg_sys::Oid]>| match BackgroundWorker::transaction(|| delta::collect_metrics(only))? {
        Some(deltas) => BackgroundWorker::transaction(|| delta::send_metrics(&deltas)),
        None => Ok(false),
    };
    let send_metrics = || if visit.is_sweep || send(Some(&visit.deltas))? { send(None).map(drop) } else { Ok(()) };
    let sent = PgTryBuilder::new(send_metrics)
        .catch_others(|_| {
            roll_back();
            Ok(())
        })
        .execute();
    if let Err(error) = sent {
        pgrx::debug1!("coldfront: could not report delta metrics: {error:?}");
    }
}

fn drain(relation: &str) {
    let lock_ms = LOCK_TIMEOUT.max(gucs::maintenance::lock_queue_time()).as_millis();
    let done = Spi::run(&format!("SET LOCAL lock_timeout = {lock_ms}"))
        .and_then(|()| Spi::run_with_args("SELECT coldfront.drain($1::pg_catalog.regclass)", &[relation.into()]));
    if let Err(error) = done {
        pgrx::error!("{error}");
    }
}

fn report(relation: &str, begun: &transaction::Drain, error: &CaughtError) -> Outcome {
    let (CaughtError::PostgresError(report)
    | CaughtError::ErrorReport(report)
    | CaughtError::RustPanic { ereport: report, .. }) = error;
    let code = report.sql_error_code();
    if code == pgrx::PgSqlErrorCode::ERRCODE_LOCK_NOT_AVAILABLE {
        pgrx::debug1!("coldfront: postponing drain of {relation} because it is in use");
        return Outcome::InUse;
    }
    let detail = report.detail().map(|detail| format!(": {}", detail.trim_end_matches('.'))).unwrap_or_default();
    let hint = report.hint().map(|hint| format!(". {hint}")).unwrap_or_default();
    let cause = format!("{relation} could not be drained: {}{detail}{hint}", report.message());
    if shmem::fail(begun, &cause, is_transient(code)) {
        pgrx::warning!("coldfront: {cause}");
    }
    Outcome::Failed
}

/// Whether an error belongs to a SQLSTATE class that can resolve without intervention.
fn is_transient(code: pgrx::PgSqlErrorCode) -> bool {
    [
        pgrx::PgSqlErrorCode::ERRCODE_CONNECTION_EXCEPTION,
        pgrx::PgSqlErrorCode::ERRCODE_TRANSACTION_ROLLBACK,
        pgrx::PgSqlErrorCode::ERRCODE_INSUFFICIENT_RESOURCES,
        pgrx::PgSqlErrorCode::ERRCODE_OPERATOR_INTERVENTION,
        pgrx::PgSqlErrorCode::ERRCODE_SYSTEM_ERROR,
    ]
    // The class is the first two characters, which are stored in the lowest twelve bits.
    .iter()
    .any(|class| (*class as i32) & 0xfff == (code as i32) & 0xfff)
}
