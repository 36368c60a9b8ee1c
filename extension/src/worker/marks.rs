//! Renews this run's mark in the lake of one database. See `sql/lake/run_marks.sql`.
//!
//! The work has a worker of its own, so that neither the start of the server nor a drain waits for it.

use pgrx::{
    Spi,
    bgworkers::{BackgroundWorker, SignalWakeFlags},
    pg_guard, pg_sys,
};

use super::attempt::attempt;
use crate::{
    catalog::relocation::is_installed,
    pg::{catalog, process},
};

#[pg_guard]
#[unsafe(no_mangle)]
pub extern "C-unwind" fn coldfront_marks_main(database: pg_sys::Datum) {
    BackgroundWorker::attach_signal_handlers(SignalWakeFlags::SIGHUP | SignalWakeFlags::SIGTERM);
    process::connect_worker(database);
    crate::pg::config::override_setting(c"lock_timeout", c"10s");
    let is_noted = attempt(|| match is_installed() && catalog::relation_oid("coldfront", "server_run") != 0 {
        true => Spi::get_one::<bool>("SELECT coldfront._note_run()"),
        false => Ok(None),
    });
    if is_noted == Some(true) && !BackgroundWorker::sigterm_received() {
        attempt(|| Spi::run("SELECT coldfront._renew_mark()"));
    }
}
