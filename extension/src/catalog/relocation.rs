//! Makes a session wait until the tables of a moved warehouse have been relocated by the upkeep worker.

use std::cell::Cell;

use pgrx::{
    Spi,
    bgworkers::{BackgroundWorkerBuilder, BackgroundWorkerStatus, DynamicBackgroundWorker},
    pg_sys,
};

use super::{embedded, extension_version};
use crate::pg::{catalog, interrupts, privilege, xact};

/// The end of a worker sets the latch, so this interval is only a safeguard.
pub const POLL_MS: u16 = 200;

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

/// Before a session first uses a cold table, waits until the tables of a moved warehouse have been relocated. A worker does the
/// work, because the session's transaction may be read-only or may roll back.
pub fn await_relocation() {
    // SAFETY: `creating_extension` and `MyDatabaseId` are process-local variables of a connected backend.
    let (is_updating, database) = unsafe { (pg_sys::creating_extension, pg_sys::MyDatabaseId) };
    if CHECKED.get() || is_updating || !xact::can_use_engine() || xact::is_on_standby() {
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

pub fn launch(database: pg_sys::Oid) -> Option<DynamicBackgroundWorker> {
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

pub fn is_running(worker: &DynamicBackgroundWorker) -> bool {
    matches!(worker.pid(), Ok(_) | Err(BackgroundWorkerStatus::NotYetStarted))
}

pub fn is_installed() -> bool {
    catalog::relation_oid("coldfront", "pending_drop") != 0 && extension_version::check().is_ok()
}
