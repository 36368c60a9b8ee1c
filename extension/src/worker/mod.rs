//! Background workers. `drains` brings rows of the write path `wal` to the lake.
//!
//! The supervisor keeps the engine running, and the archiver and the compactor where
//! `coldfront.supervise` names them.
//!
//! It starts each program, starts it again when it ends (at once, then ever later while it keeps failing), stops it with
//! the server, and reaps it. It never connects to a database. If the supervisor itself is killed, they follow it,
//! because the kernel signals them at the death of their parent.

mod commands;
mod drains;
mod supervisor;
mod upkeep;

use std::time::Duration;

use pgrx::bgworkers::{BackgroundWorkerBuilder, BgWorkerStartTime};

/// Registers the worker. Runs once, while libraries are preloaded.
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
    BackgroundWorkerBuilder::new("coldfront drains")
        .set_library("coldfront")
        .set_function("coldfront_drains_main")
        .set_type("coldfront drains")
        .enable_spi_access()
        .set_start_time(BgWorkerStartTime::RecoveryFinished)
        .set_restart_time(Some(Duration::from_secs(1)))
        .load();
}
