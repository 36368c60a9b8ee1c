//! The background worker that repairs the links of a mesh, as decided in `sql/mesh/repair.sql`.
//!
//! It is separate from the drain worker because it waits for other servers. A database has at most one, which exits
//! after a few seconds so that it never keeps an apply worker from starting.

use std::{
    panic::{RefUnwindSafe, UnwindSafe},
    time::{Duration, Instant},
};

use pgrx::{
    Spi,
    bgworkers::{BackgroundWorker, BackgroundWorkerBuilder, SignalWakeFlags},
    pg_extern, pg_guard, pg_sys, spi,
};

use super::ledger::unreadable;
use crate::{
    error::OrRaise,
    pg::{interrupts, locks, process, xact},
};

/// The worker visits every link once, and then the broken ones, for as long as one of them has broken recently.
const PASSES_MAX: u32 = 10;
const PAUSE: Duration = Duration::from_secs(1);

fn lock_key() -> i64 {
    locks::key_of(&format!("repair of {}", xact::database_name()))
}

/// Starts the worker unless it is running. If no worker slot is free, the next caller tries again.
pub fn start() {
    if !locks::try_session(lock_key()) {
        return;
    }
    locks::release_session(lock_key());
    let worker = BackgroundWorkerBuilder::new("coldfront mesh repair")
        .set_library("coldfront")
        .set_function("coldfront_mesh_repair_main")
        .set_type("coldfront mesh repair")
        .enable_spi_access()
        .set_argument(Some(pg_sys::Datum::from(process::database())))
        .load_dynamic();
    if worker.is_err() {
        pgrx::log!("coldfront: could not start a worker to repair the mesh; increase max_worker_processes");
    }
}

#[pg_extern]
fn _start_mesh_repair() {
    start();
}

unsafe extern "C-unwind" {
    fn ApplyLauncherForgetWorkerStartTime(subscription: pg_sys::Oid);
    fn ApplyLauncherWakeupAtCommit();
}

/// Lets a subscription's apply worker start without delay. PostgreSQL measures that delay on the wall clock, so after
/// the clock has been set back it lasts until the clock has caught up.
#[pg_extern]
fn _hasten_apply_worker(subscription: pg_sys::Oid) {
    // SAFETY: any backend may call these functions of `logicallauncher.h` in a transaction, with any OID. The FFI
    // boundary turns an ERROR into a panic.
    unsafe {
        pg_sys::ffi::pg_guard_ffi_boundary(|| {
            ApplyLauncherForgetWorkerStartTime(subscription);
            ApplyLauncherWakeupAtCommit();
        });
    }
}

#[pg_guard]
#[unsafe(no_mangle)]
pub extern "C-unwind" fn coldfront_mesh_repair_main(database: pg_sys::Datum) {
    // The default handler of SIGTERM also ends a wait for another server.
    BackgroundWorker::attach_signal_handlers(SignalWakeFlags::empty());
    process::connect_worker(database);
    if !BackgroundWorker::transaction(|| locks::try_session(lock_key())) {
        return;
    }
    transaction(|| {
        Spi::run(
            "SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL READ COMMITTED, READ WRITE; SET lock_timeout = 0",
        )
    });
    for pass in 0..PASSES_MAX {
        let peers = "SELECT pg_catalog.array_agg(node::integer ORDER BY broken_since DESC) FROM coldfront.mesh_servers \
                     WHERE $1 OR broken_since IS NOT NULL";
        let peers = transaction(|| Spi::get_one_with_args::<Vec<i32>>(peers, &[(pass == 0).into()]));
        for node in peers.into_iter().flatten() {
            transaction(|| select(&format!("SELECT coldfront._repair_link({node}) IS NULL")));
        }
        // The pause also limits the rate at which writers can start workers.
        let began = Instant::now();
        while began.elapsed() < PAUSE {
            interrupts::wait_latch(100);
            interrupts::serve();
        }
        if !transaction(|| select("SELECT coldfront._mesh_needs_repair(true)")) {
            return;
        }
    }
}

/// Runs a query without assigning a transaction ID, for which a peer that creates its slot here would wait.
fn select(sql: &str) -> spi::Result<bool> {
    Spi::connect(|client| Ok(client.select(sql, None, &[])?.first().get_one()?.unwrap_or(false)))
}

fn transaction<T>(work: impl FnOnce() -> spi::Result<T> + UnwindSafe + RefUnwindSafe) -> T {
    BackgroundWorker::transaction(|| work().map_err(|error| unreadable(&error)).or_raise())
}
