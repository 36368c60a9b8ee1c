//! Runs the statements of `coldfront._upkeep_tasks()` in every database after a start or a promotion, and whenever a
//! drain worker starts.

use std::time::Duration;

use pgrx::{
    Spi,
    bgworkers::{BackgroundWorker, SignalWakeFlags},
    pg_guard, pg_sys,
};

use super::attempt::attempt;
use crate::{
    catalog::{
        installation,
        relocation::{self, POLL_MS, is_running, launch},
    },
    pg::process,
};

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

#[pg_guard]
#[unsafe(no_mangle)]
pub extern "C-unwind" fn coldfront_upkeep_main(database: pg_sys::Datum) {
    BackgroundWorker::attach_signal_handlers(SignalWakeFlags::SIGHUP | SignalWakeFlags::SIGTERM);
    super::unused::note_while(|| process::connect_worker(database));
    super::recovery::run(true);
    run(true);
}

/// Runs each task in its own transaction, so that a failure for one table does not affect the others.
pub fn run(relocates: bool) {
    relocation::skip_wait();
    let tasks = attempt(|| match installation::is_current() {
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
