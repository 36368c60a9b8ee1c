//! Automatic analysis of the rows that autovacuum does not see. See `sql/maintenance/statistics.sql`.
//!
//! The work has a worker of its own, because a pass of the archiver or the compactor can take hours.

use pgrx::{
    Spi,
    bgworkers::{BackgroundWorker, SignalWakeFlags},
    pg_guard, pg_sys,
};

use super::attempt::{attempt, interruptible, try_transaction};
use crate::{
    catalog::relocation::is_installed,
    pg::{catalog, config, interrupts, locks, process, timeout, yielding},
};

/// The expression of an index is its owner's code, which must not keep the other tables from being analyzed.
const TABLE_TIMEOUT_MS: i32 = 600_000;

#[pg_guard]
#[unsafe(no_mangle)]
pub extern "C-unwind" fn coldfront_statistics_main(database: pg_sys::Datum) {
    BackgroundWorker::attach_signal_handlers(SignalWakeFlags::SIGHUP | SignalWakeFlags::SIGTERM);
    process::connect_worker(database);
    config::override_setting(c"synchronous_commit", c"local");
    config::override_setting(c"lock_timeout", c"2s");
    let candidates = attempt(|| match is_installed() && catalog::relation_oid("coldfront", "analyzed_state") != 0 {
        // Unlike `Spi::get_one`, this assigns no transaction ID, so an idle server writes no WAL.
        true => Spi::connect(|client| {
            let rows = client.select("SELECT relation FROM coldfront._analysis_candidates(NULL)", None, &[])?;
            rows.filter_map(|row| row.get::<pg_sys::Oid>(1).transpose()).collect()
        }),
        false => Ok(Vec::new()),
    });
    interruptible(|| candidates.into_iter().take_while(|_| !BackgroundWorker::sigterm_received()).for_each(analyze));
}

fn analyze(relation: pg_sys::Oid) {
    timeout::limit(TABLE_TIMEOUT_MS);
    let work = || match locks::is_database_locked() {
        true => Ok(()),
        false => Spi::run_with_args("SELECT coldfront._analyze_if_due($1)", &[relation.into()]),
    };
    let outcome = yielding::run(|| try_transaction(work));
    timeout::unlimit();
    // A cancellation that came too late must not hit the next transaction.
    interrupts::take_cancel();
    if let Some(Err(cause)) = outcome {
        let name =
            attempt(|| Spi::get_one_with_args::<String>("SELECT coldfront._postpone_analysis($1)", &[relation.into()]));
        pgrx::log!("coldfront: could not analyze {}: {cause}", name.unwrap_or_default());
    }
}
