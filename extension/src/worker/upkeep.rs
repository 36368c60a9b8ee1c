//! Runs the statements of `coldfront._upkeep_tasks()`: in every database after a start or a promotion, and with each visit for drains.

#![allow(unsafe_code)]

use std::{cell::Cell, time::Duration};

use pgrx::{
    PgTryBuilder, Spi,
    bgworkers::{
        BackgroundWorker, BackgroundWorkerBuilder, BackgroundWorkerStatus, DynamicBackgroundWorker, SignalWakeFlags,
    },
    pg_guard, pg_sys,
    pg_sys::panic::CaughtError,
};

use crate::{
    embedded,
    pg::{catalog, interrupts, privilege, xact},
    version,
};

/// The end of a worker sets the latch, so this interval is only a safeguard.
const POLL_MS: u16 = 200;

thread_local! {
    /// Whether this process has no need to wait for a relocation any more.
    static CHECKED: Cell<bool> = const { Cell::new(false) };
}

/// Visits the databases one at a time, because few worker slots may be free. Returns false if the server is shutting down.
pub fn after_start(databases: Vec<pg_sys::Oid>) -> bool {
    for worker in databases.into_iter().filter_map(launch) {
        while is_running(&worker) {
            if !BackgroundWorker::wait_latch(Some(Duration::from_millis(POLL_MS.into()))) {
                return false;
            }
        }
    }
    true
}

pub fn may_need_relocation() -> bool {
    !CHECKED.get()
}

/// Before a session first uses a cold table, waits until the tables of a moved warehouse have been relocated. A worker does the
/// work, because the session's transaction may be read-only or may roll back.
pub fn await_relocation() {
    // SAFETY: `creating_extension` and `MyDatabaseId` are process-local variables of a connected backend.
    let (is_updating, database) = unsafe { (pg_sys::creating_extension, pg_sys::MyDatabaseId) };
    if CHECKED.get() || is_updating || !xact::may_work() || xact::is_on_standby() {
        return;
    }
    let query = "SELECT coldfront._needs_relocation()";
    let ask = || Spi::connect(|client| client.select(query, Some(1), &[])?.first().get_one::<bool>());
    if embedded::is_used()
        && privilege::as_bootstrap_superuser(|| is_installed() && matches!(ask(), Ok(Some(true))))
        && let Some(worker) = launch(database)
    {
        while is_running(&worker) {
            interrupts::wait_latch(POLL_MS.into());
            interrupts::serve();
        }
    }
    CHECKED.set(true);
}

fn launch(database: pg_sys::Oid) -> Option<DynamicBackgroundWorker> {
    let worker = BackgroundWorkerBuilder::new("coldfront upkeep")
        .set_library("coldfront")
        .set_function("coldfront_upkeep_main")
        .set_type("coldfront upkeep")
        .enable_spi_access()
        .set_argument(Some(pg_sys::Datum::from(database)))
        // SAFETY: `MyProcPid` is set when the process starts and never changes.
        .set_notify_pid(unsafe { pg_sys::MyProcPid })
        .load_dynamic();
    if worker.is_err() {
        pgrx::warning!("coldfront: could not start a worker for the upkeep of the lake; increase max_worker_processes");
    }
    worker.ok()
}

fn is_running(worker: &DynamicBackgroundWorker) -> bool {
    matches!(worker.pid(), Ok(_) | Err(BackgroundWorkerStatus::NotYetStarted))
}

fn is_installed() -> bool {
    catalog::relation_oid("coldfront", "pending_drop") != 0 && version::check().is_ok()
}

#[pg_guard]
#[unsafe(no_mangle)]
pub extern "C-unwind" fn coldfront_upkeep_main(database: pg_sys::Datum) {
    BackgroundWorker::attach_signal_handlers(SignalWakeFlags::SIGHUP | SignalWakeFlags::SIGTERM);
    BackgroundWorker::connect_worker_to_spi_by_oid(Some(pg_sys::Oid::from(database.value() as u32)), None);
    // The defaults of a restored server may be meant for people who inspect it.
    attempt(|| Spi::run("SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL READ COMMITTED, READ WRITE"));
    run(true);
}

/// Runs each task in its own transaction, so that a failure for one table does not affect the others.
pub fn run(relocates: bool) {
    CHECKED.set(true);
    let tasks = attempt(|| match is_installed() {
        true => Spi::connect(|client| {
            let rows = client.select("SELECT coldfront._upkeep_tasks($1)", None, &[relocates.into()])?;
            rows.filter_map(|row| row.get::<String>(1).transpose()).collect::<Result<Vec<_>, _>>()
        }),
        false => Ok(Vec::new()),
    });
    for task in tasks {
        if BackgroundWorker::sigterm_received() {
            return;
        }
        // A session that waits for this worker can hold locks, and the deadlock detector does not see that wait.
        // A restored or promoted server may lack its synchronous standbys, and every task can be repeated.
        attempt(|| {
            Spi::run("SET LOCAL lock_timeout = '10s'; SET LOCAL synchronous_commit = local")
                .and_then(|()| Spi::run(&task))
        });
    }
}

fn attempt<T: Default>(
    work: impl FnOnce() -> pgrx::spi::Result<T> + std::panic::UnwindSafe + std::panic::RefUnwindSafe,
) -> T {
    PgTryBuilder::new(|| BackgroundWorker::transaction(|| work().unwrap_or_else(|error| pgrx::error!("{error}"))))
        .catch_others(|error| {
            // SAFETY: the failed transaction belongs to this process, and nothing that it allocated is used afterwards.
            unsafe { pg_sys::AbortCurrentTransaction() };
            let (CaughtError::PostgresError(report)
            | CaughtError::ErrorReport(report)
            | CaughtError::RustPanic { ereport: report, .. }) = error;
            pgrx::warning!("coldfront: upkeep of the lake failed: {}", report.message());
            T::default()
        })
        .execute()
}
