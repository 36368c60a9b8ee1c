//! Builds the indexes of cold rows on a standby, before its statements or a promotion need them, and starts the
//! [verification](super::verification) of its files.
//!
//! The launcher of drains starts only after recovery, so a standby has one of its own. It exits with the promotion, and at
//! once on a primary.

use std::time::Duration;

use pgrx::{
    Spi,
    bgworkers::{BackgroundWorker, SignalWakeFlags},
    pg_guard, pg_sys,
};

use super::{attempt::attempt, databases, reload_config, rounds::Rounds};
use crate::{
    catalog::relocation::is_installed,
    gucs,
    pg::{catalog, process, xact},
};

/// The launcher notices a promotion within this time, and then frees its worker slot.
const PROMOTION_INTERVAL: Duration = Duration::from_secs(5);

#[pg_guard]
#[unsafe(no_mangle)]
pub extern "C-unwind" fn coldfront_standby_main(_arg: pg_sys::Datum) {
    BackgroundWorker::attach_signal_handlers(SignalWakeFlags::SIGHUP | SignalWakeFlags::SIGTERM);
    if !xact::is_on_standby() {
        return;
    }
    BackgroundWorker::connect_worker_to_spi(None, None);
    let mut rounds = ["indexes", "verification"].map(|job| Rounds::new(job, gucs::maintenance::is_enabled));
    while xact::is_on_standby() {
        let pauses = rounds.iter_mut().map(|job| job.advance(|| BackgroundWorker::transaction(databases)));
        if !BackgroundWorker::wait_latch(Some(pauses.fold(PROMOTION_INTERVAL, Duration::min))) {
            return;
        }
        reload_config();
    }
}

/// The engine does the work in the background, so this worker ends quickly, and hardly ever conflicts with recovery.
#[pg_guard]
#[unsafe(no_mangle)]
pub extern "C-unwind" fn coldfront_indexes_main(database: pg_sys::Datum) {
    BackgroundWorker::attach_signal_handlers(SignalWakeFlags::SIGHUP | SignalWakeFlags::SIGTERM);
    process::connect_worker(database);
    crate::pg::config::override_setting(c"lock_timeout", c"1s");
    attempt(|| match is_installed() && catalog::installed_function(c"_prepare_all_indexes", &[]).is_some() {
        // A statement that SPI may let write would need a transaction ID.
        true => {
            Spi::connect(|client| client.select("SELECT coldfront._prepare_all_indexes()", None, &[]).map(|_| Some(())))
        }
        false => Ok(None),
    });
}
