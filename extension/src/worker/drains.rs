//! Drains of relations on the write path `wal`: every `coldfront.drain_ms`, and at once where much has gathered or somebody waits
//! for the lake.
//!
//! A process of its own visits each database with a second one, which ends when it has done what is due: a session that stayed
//! would keep DROP DATABASE waiting. However quickly drains fail, visits begin [`PAUSE`] apart, and ever later.
//! Databases wait in a queue when there are more of them than free worker slots.

use std::{
    collections::{HashMap, VecDeque},
    time::{Duration, Instant},
};

use pgrx::{
    PgTryBuilder, Spi,
    bgworkers::{
        BackgroundWorker, BackgroundWorkerBuilder, BackgroundWorkerStatus, DynamicBackgroundWorker, SignalWakeFlags,
    },
    pg_guard,
    pg_sys::{self, panic::CaughtError},
};

use crate::{
    delta::{self, shmem},
    engine::transaction,
    gucs,
    pg::catalog,
};

/// Where drains are switched off, the settings are looked at this often.
const IDLE: Duration = Duration::from_secs(10);
/// Least time between the beginnings of two visits that something urgent is the reason for, doubled each time up to
/// [`PAUSE_MAX`] as long as it stays urgent.
const PAUSE: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(8);
/// How long a visit stays for the next COMMIT that waits for the lake. More than [`PAUSE`], so that none waits for that.
const STAY: Duration = Duration::from_millis(1500);
/// How long it leaves open writers alone before it tries again for such a COMMIT.
const GIVE_WAY: Duration = Duration::from_millis(300);
/// How often it looks for one.
const LOOK: Duration = Duration::from_millis(5);

/// The last visit of a database.
struct Visit {
    process: DynamicBackgroundWorker,
    began: Instant,
    /// Before the next one.
    pause: Duration,
}

impl Visit {
    fn is_there(&self) -> bool {
        matches!(self.process.pid(), Ok(_) | Err(BackgroundWorkerStatus::NotYetStarted))
    }
}

/// Visits the databases.
#[pg_guard]
#[unsafe(no_mangle)]
pub extern "C-unwind" fn coldfront_drains_main(_arg: pg_sys::Datum) {
    BackgroundWorker::attach_signal_handlers(SignalWakeFlags::SIGHUP | SignalWakeFlags::SIGTERM);
    BackgroundWorker::connect_worker_to_spi(None, None);
    shmem::launch_here();
    if !crate::worker::upkeep::after_start(BackgroundWorker::transaction(databases)) {
        return;
    }
    let mut visits: HashMap<pg_sys::Oid, Visit> = HashMap::new();
    let mut last = Instant::now();
    let mut is_urgent = false;
    let mut queue: VecDeque<pg_sys::Oid> = VecDeque::new();
    // No visit could start since the last round began.
    let mut is_stalled = false;
    // The latch is also set when a visit begins or ends.
    while BackgroundWorker::wait_latch(Some(if is_urgent || !queue.is_empty() {
        left(last).min(PAUSE / 10)
    } else {
        left(last)
    })) {
        follow_settings();
        let urgent = shmem::urgent();
        for (_, calm) in visits.iter_mut().filter(|(database, _)| !urgent.contains(database)) {
            calm.pause = PAUSE;
        }
        is_urgent = !urgent.is_empty();
        let is_time = left(last).is_zero();
        if is_time {
            last = Instant::now();
        }
        let is_due = is_urgent || (is_time && gucs::drain_every().is_some());
        if !is_due && queue.is_empty() {
            continue;
        }
        let databases = BackgroundWorker::transaction(databases);
        shmem::keep(&databases);
        queue.retain(|database| databases.contains(database));
        if is_time && !queue.is_empty() && is_stalled {
            pgrx::warning!("coldfront: no process is left for a drain; raise max_worker_processes");
        }
        for database in databases {
            let is_due = match visits.get(&database) {
                Some(visit) if visit.is_there() => false,
                Some(visit) if !is_time => urgent.contains(&database) && visit.began.elapsed() >= visit.pause,
                _ => is_time || urgent.contains(&database),
            };
            if is_due && !queue.contains(&database) {
                queue.push_back(database);
            }
        }
        is_stalled |= is_time;
        while let Some(&database) = queue.front()
            && let Some(process) = visit(database)
        {
            queue.pop_front();
            is_stalled = false;
            let pause = visits.get(&database).map_or(PAUSE, |last| (last.pause * 2).min(PAUSE_MAX));
            visits.insert(database, Visit { process, began: Instant::now(), pause });
        }
    }
}

fn follow_settings() {
    if BackgroundWorker::sighup_received() {
        // SAFETY: the standard reaction to SIGHUP of a background worker.
        unsafe { pg_sys::ProcessConfigFile(pg_sys::GucContext::PGC_SIGHUP) };
    }
}

fn visit(database: pg_sys::Oid) -> Option<DynamicBackgroundWorker> {
    BackgroundWorkerBuilder::new("coldfront drain")
        .set_library("coldfront")
        .set_function("coldfront_drain_main")
        .set_type("coldfront drain")
        .enable_spi_access()
        .set_argument(Some(pg_sys::Datum::from(database)))
        // SAFETY: a plain read.
        .set_notify_pid(unsafe { pg_sys::MyProcPid })
        .load_dynamic()
        .ok()
}

/// Time until the next visits.
fn left(last: Instant) -> Duration {
    gucs::drain_every().unwrap_or(IDLE).saturating_sub(last.elapsed())
}

/// Databases that take connections and are nobody's template.
fn databases() -> Vec<pg_sys::Oid> {
    let mut found = Vec::new();
    // SAFETY: the relation is open while it is read; the struct is the fixed part of its rows.
    unsafe {
        let relation = pg_sys::table_open(pg_sys::DatabaseRelationId, pg_sys::AccessShareLock as i32);
        let scan = pg_sys::table_beginscan_catalog(relation, 0, std::ptr::null_mut());
        loop {
            let tuple = pg_sys::heap_getnext(scan, pg_sys::ScanDirection::ForwardScanDirection);
            if tuple.is_null() {
                break;
            }
            let database = &*pg_sys::GETSTRUCT(tuple).cast::<pg_sys::FormData_pg_database>();
            if database.datallowconn && !database.datistemplate && database.datconnlimit >= -1 {
                found.push(database.oid);
            }
        }
        pg_sys::table_endscan(scan);
        pg_sys::table_close(relation, pg_sys::AccessShareLock as i32);
    }
    found
}

/// What became of the drains of a database.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    Done,
    /// Open transactions have changed rows of some relation.
    InUse,
    Failed,
}

/// Drains what has rows in one database, and stays a while if a COMMIT waits for that or has done so.
#[pg_guard]
#[unsafe(no_mangle)]
pub extern "C-unwind" fn coldfront_drain_main(database: pg_sys::Datum) {
    BackgroundWorker::attach_signal_handlers(SignalWakeFlags::SIGHUP | SignalWakeFlags::SIGTERM);
    BackgroundWorker::connect_worker_to_spi_by_oid(Some(pg_sys::Oid::from(database.value() as u32)), None);
    crate::worker::upkeep::run(false);
    loop {
        follow_settings();
        let had_waiters = shmem::is_wanted();
        let outcome = drain_all();
        BackgroundWorker::transaction(delta::forget_empty);
        report_metrics();
        let pause = match outcome {
            Outcome::Done if had_waiters => STAY,
            Outcome::InUse if shmem::is_wanted() => GIVE_WAY,
            _ => return,
        };
        let began = Instant::now();
        while outcome == Outcome::InUse || !shmem::is_wanted() {
            if !BackgroundWorker::wait_latch(Some(LOOK)) {
                return;
            }
            if began.elapsed() >= pause {
                break;
            }
        }
        if !shmem::is_wanted() {
            return;
        }
    }
}

/// Drains all that has rows, or what somebody waits for where drains are switched off; returns the worst outcome.
fn drain_all() -> Outcome {
    let mut worst = Outcome::Done;
    for relation in BackgroundWorker::transaction(due) {
        if BackgroundWorker::sigterm_received() {
            return Outcome::Failed;
        }
        let name = relation.clone();
        let delta = BackgroundWorker::transaction(|| delta_of(&relation));
        if gucs::drain_every().is_none() && !shmem::urgent_here().contains(&delta) {
            continue;
        }
        // Whoever begins to wait from here on waits for the next drain.
        let begun = shmem::begin(delta);
        let outcome = PgTryBuilder::new(|| {
            BackgroundWorker::transaction(|| drain(&relation, delta));
            Outcome::Done
        })
        .catch_others(|error| {
            // SAFETY: the transaction that failed is this process's; nothing of it is used any more.
            unsafe { pg_sys::AbortCurrentTransaction() };
            report(&name, &begun, &error)
        })
        .execute();
        worst = worst.max(outcome);
    }
    worst
}

/// Without an engine there is nobody to tell, and a drain that fails for that has said so.
fn report_metrics() {
    let tell = || match BackgroundWorker::transaction(|| if is_installed() { delta::state() } else { Ok(None) })? {
        Some(deltas) => BackgroundWorker::transaction(|| delta::tell(&deltas)),
        None => Ok(()),
    };
    let told = PgTryBuilder::new(tell)
        .catch_others(|_| {
            // SAFETY: as in `drain_all`.
            unsafe { pg_sys::AbortCurrentTransaction() };
            Ok(())
        })
        .execute();
    if let Err(error) = told {
        pgrx::debug1!("coldfront: metrics of the write path wal are not shown: {error:?}");
    }
}

/// Whether this database has what drains need: it is of 0.2.0, and an older extension may still be installed.
fn is_installed() -> bool {
    catalog::has_schema("coldfront_delta")
}

/// Relations whose delta has rows.
fn due() -> Vec<String> {
    if !is_installed() {
        return Vec::new();
    }
    Spi::connect(|client| {
        let rows = client.select("SELECT relation FROM coldfront._due_drains() AS relation", None, &[])?;
        rows.map(|row| Ok(row.get::<String>(1)?.unwrap_or_default())).collect::<Result<_, pgrx::spi::Error>>()
    })
    .unwrap_or_default()
}

/// None has the number zero.
fn delta_of(relation: &str) -> pg_sys::Oid {
    let delta = Spi::get_one_with_args::<pg_sys::Oid>(include_str!("../../sql/query/delta_of.sql"), &[relation.into()]);
    delta.ok().flatten().unwrap_or_default()
}

fn drain(relation: &str, delta: pg_sys::Oid) {
    let patience = shmem::patience(delta);
    let done = Spi::run(&format!("SET LOCAL lock_timeout = {}", patience.as_millis()))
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
        pgrx::debug1!("coldfront: {relation} is in use and is drained later");
        return Outcome::InUse;
    }
    let detail = report.detail().map(|detail| format!(": {}", detail.trim_end_matches('.'))).unwrap_or_default();
    let hint = report.hint().map(|hint| format!(". {hint}")).unwrap_or_default();
    let cause = format!("{relation} could not be drained: {}{detail}{hint}", report.message());
    if shmem::fail(begun, &cause, may_pass(code)) {
        pgrx::warning!("coldfront: {cause}");
    }
    Outcome::Failed
}

/// Whether an error is of a class that goes away without anybody's help: connections, conflicts, resources, interventions and
/// systems that fail.
fn may_pass(code: pgrx::PgSqlErrorCode) -> bool {
    [
        pgrx::PgSqlErrorCode::ERRCODE_CONNECTION_EXCEPTION,
        pgrx::PgSqlErrorCode::ERRCODE_TRANSACTION_ROLLBACK,
        pgrx::PgSqlErrorCode::ERRCODE_INSUFFICIENT_RESOURCES,
        pgrx::PgSqlErrorCode::ERRCODE_OPERATOR_INTERVENTION,
        pgrx::PgSqlErrorCode::ERRCODE_SYSTEM_ERROR,
    ]
    // The first two of five characters are in the lowest twelve bits.
    .iter()
    .any(|class| (*class as i32) & 0xfff == (code as i32) & 0xfff)
}
