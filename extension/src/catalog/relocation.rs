//! Keeps writers away from the tables of a moved warehouse until the upkeep worker has relocated them.
//!
//! Reads need not wait, because the engine looks for the files of any default warehouse in this server's own. But a
//! delta names rows by the locations of their files, which a relocation changes.

use std::{
    cell::Cell,
    time::{Duration, Instant},
};

use coldfront_core::{ident::TableRef, sqlstate, warehouse};
use pgrx::{
    Spi,
    bgworkers::{BackgroundWorkerBuilder, BackgroundWorkerStatus, DynamicBackgroundWorker},
    pg_sys,
};

use super::{embedded, installation};
use crate::{
    error::{Error, Result},
    pg::{handles::Snapshot, interrupts, locks, privilege, process, xact},
};

/// The end of a worker sets the latch, so this interval is only a safeguard.
pub const POLL_MS: u16 = 200;
/// How long a session waits for a worker slot, which drains and parallel queries hold only briefly.
const SLOT_WAIT: Duration = Duration::from_secs(3);

thread_local! {
    /// Whether this process has no need to wait for a relocation any more.
    static CHECKED: Cell<bool> = const { Cell::new(false) };
}

/// Exempts the process that performs the relocation from waiting for it.
pub fn skip_wait() {
    CHECKED.set(true);
}

pub fn may_need_relocation() -> bool {
    !CHECKED.get()
}

/// Before a session first changes a cold table, waits until the tables of a moved warehouse have been relocated. A worker
/// does the work, because the session's transaction may be read-only or may roll back.
pub fn await_relocation() {
    if may_wait() {
        run_worker_if("SELECT coldfront._needs_relocation() OR coldfront._lacks_files()");
        CHECKED.set(true);
    }
}

/// Before a session connects to the engine, waits until the files of a backup of an earlier release are in place.
pub fn await_files() {
    if may_wait() {
        run_worker_if("SELECT coldfront._lacks_files()");
    }
}

fn may_wait() -> bool {
    !CHECKED.get() && !process::is_creating_extension() && xact::can_use_engine() && !xact::is_on_standby()
}

fn run_worker_if(query: &str) {
    let ask = || Spi::connect(|client| client.select(query, Some(1), &[])?.first().get_one::<bool>());
    let is_due = || privilege::as_bootstrap_superuser(|| installation::is_current() && matches!(ask(), Ok(Some(true))));
    // A table can be locked outside a statement, but no new snapshot can be taken during a parallel one.
    let is_due = || xact::with_any_snapshot(is_due);
    if embedded::is_used() && is_due() {
        // After a failover, all writers arrive at once. They take turns, because there are far fewer worker slots.
        let database = process::database();
        locks::with_advisory(locks::key_of(&format!("upkeep of {}", database.to_u32())), || run_worker(database));
    }
}

fn run_worker(database: pg_sys::Oid) {
    let pause = || {
        interrupts::wait_latch(POLL_MS.into());
        interrupts::serve();
    };
    let deadline = Instant::now() + SLOT_WAIT;
    let mut worker = try_launch(database);
    while worker.is_none() && Instant::now() < deadline {
        pause();
        worker = try_launch(database);
    }
    if let Some(worker) = worker.or_else(|| launch(database)) {
        while is_running(&worker) {
            pause();
        }
    }
}

/// Fails if a table still has to be relocated, because the worker could not do that or could not start.
pub fn require_relocated(table: &TableRef, relation: &str) -> Result<()> {
    if !embedded::is_used() || !is_elsewhere(embedded::newest(table)?) {
        return Ok(());
    }
    Err(Error::refused(
        sqlstate::NOT_IN_PREREQUISITE_STATE,
        format!("coldfront: cannot change rows of {relation}, because it has not been relocated to this warehouse"),
        "Retry in a new session, or see coldfront.check().",
    ))
}

/// Whether a snapshot sees a table as it was before its relocation.
pub fn is_missed_by(table: &TableRef, snapshot: Snapshot<'_>) -> Result<bool> {
    let was_elsewhere = embedded::is_used() && is_elsewhere(embedded::read(table, snapshot)?);
    Ok(was_elsewhere && !is_elsewhere(embedded::newest(table)?))
}

fn is_elsewhere(metadata: Option<String>) -> bool {
    metadata.is_some_and(|location| warehouse::name_elsewhere(&location, &embedded::warehouse()).is_some())
}

pub fn launch(database: pg_sys::Oid) -> Option<DynamicBackgroundWorker> {
    let worker = try_launch(database);
    if worker.is_none() {
        pgrx::warning!("coldfront: could not start a worker for the upkeep of the lake; increase max_worker_processes");
    }
    worker
}

fn try_launch(database: pg_sys::Oid) -> Option<DynamicBackgroundWorker> {
    BackgroundWorkerBuilder::new("coldfront upkeep")
        .set_library("coldfront")
        .set_function("coldfront_upkeep_main")
        .set_type("coldfront upkeep")
        .enable_spi_access()
        .set_argument(Some(pg_sys::Datum::from(database)))
        .set_notify_pid(std::process::id().cast_signed())
        .load_dynamic()
        .ok()
}

pub fn is_running(worker: &DynamicBackgroundWorker) -> bool {
    matches!(worker.pid(), Ok(_) | Err(BackgroundWorkerStatus::NotYetStarted))
}
