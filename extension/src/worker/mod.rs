//! Background workers: the launcher of drains and of automatic maintenance, and the supervisor.
//!
//! The supervisor runs the engine, the archiver and the compactor, as listed in `coldfront.supervise`.
//!
//! It restarts a program that exits, with exponential backoff, and stops and reaps the programs when the server shuts
//! down. It never connects to a database. If the supervisor is killed, the kernel signals its children to exit too.

mod attempt;
mod census;
mod children;
mod commands;
pub mod copies;
mod drains;
mod erasures;
mod index;
mod jobs;
mod launcher;
pub mod login;
pub mod long_pass;
mod maintenance;
mod marks;
mod metrics;
pub mod on_request;
pub mod overdue;
mod program;
pub mod publishing;
mod recovery;
mod refreshes;
pub mod restarts;
mod rollups;
mod rounds;
mod standby;
mod standby_indexes;
mod statistics;
mod status;
mod supervisor;
pub mod sweep;
pub mod unused;
mod upkeep;
mod verification;
mod visit;

use std::time::Duration;

use pgrx::{
    bgworkers::{BackgroundWorker, BackgroundWorkerBuilder, BgWorkerStartTime},
    pg_sys,
};

use crate::pg::tuples;

/// Registers the workers. Runs once, while libraries are preloaded.
pub fn init() {
    // pg_upgrade copies transaction counters and files on the assumption that nothing else writes.
    if crate::pg::config::is_binary_upgrade() {
        return;
    }
    BackgroundWorkerBuilder::new("coldfront supervisor")
        .set_library("coldfront")
        .set_function("coldfront_supervisor_main")
        .set_type("coldfront supervisor")
        .enable_shmem_access(None)
        .set_start_time(BgWorkerStartTime::ConsistentState)
        .set_restart_time(Some(Duration::from_secs(1)))
        .load();
    BackgroundWorkerBuilder::new("coldfront standby")
        .set_library("coldfront")
        .set_function("coldfront_standby_main")
        .set_type("coldfront standby")
        .enable_spi_access()
        .set_start_time(BgWorkerStartTime::ConsistentState)
        .set_restart_time(Some(Duration::from_secs(10)))
        .load();
    BackgroundWorkerBuilder::new("coldfront drains")
        .set_library("coldfront")
        .set_function("coldfront_drains_main")
        .set_type("coldfront drains")
        .enable_spi_access()
        .set_start_time(BgWorkerStartTime::RecoveryFinished)
        .set_restart_time(Some(Duration::from_secs(1)))
        .load();
}

/// Whether a shutdown has begun. A smart one signals the workers only after all clients have left, including the programs.
fn is_shutting_down() -> bool {
    const STATUS_LINE: usize = 7;
    std::fs::read("postmaster.pid").is_ok_and(|file| {
        file.split(|byte| *byte == b'\n').nth(STATUS_LINE).is_some_and(|status| status.starts_with(b"stopping"))
    })
}

fn reload_config() {
    if BackgroundWorker::sighup_received() {
        // SAFETY: this runs in the worker's main loop, outside any transaction or signal handler.
        unsafe { pg_sys::ProcessConfigFile(pg_sys::GucContext::PGC_SIGHUP) };
    }
}

/// Lists the databases that accept connections and are not templates.
fn databases() -> Vec<pg_sys::Oid> {
    let all = tuples::all(pg_sys::DatabaseRelationId, |row| {
        let number = |column: u32| row.number(column as i16).unwrap_or(0) as i32;
        let is_usable = number(pg_sys::Anum_pg_database_datallowconn) != 0
            && number(pg_sys::Anum_pg_database_datistemplate) == 0
            && number(pg_sys::Anum_pg_database_datconnlimit) >= -1;
        is_usable.then(|| row.oid(pg_sys::Anum_pg_database_oid as i16))
    });
    all.into_iter().flatten().collect()
}
