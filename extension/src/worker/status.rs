//! Collects `coldfront.status` and the result of `coldfront.check()` for the engine's metrics.
//!
//! Unlike the other metrics, these need requests to the lake, so they have a worker of their own. If a store stopped
//! responding, they would otherwise delay the very reports that show its effect on maintenance.
//!
//! The worker first asks the engine whether a report is due. Only the engine knows whether it serves metrics, and
//! whether it has lost the last report in a restart.

use std::{
    panic::{RefUnwindSafe, UnwindSafe},
    time::Duration,
};

use pgrx::{
    bgworkers::{BackgroundWorker, SignalWakeFlags},
    pg_guard, pg_sys,
};
use serde_json::json;

use super::{
    attempt::{interruptible, try_transaction},
    metrics,
};
use crate::{
    gucs::maintenance::{naptime, status_interval},
    pg::{config, interrupts, locks, process, timeout, yielding},
};

/// The worker holds a snapshot and keeps the other databases waiting, so it gives up after this time.
const STEP_TIMEOUT_MS: i32 = 300_000;

const GAUGES: &str =
    "SELECT jsonb_agg(jsonb_build_array(metric, relation, state, value)) FROM coldfront._status_gauges()";

pub fn is_wanted() -> bool {
    metrics::are_wanted() && !status_interval().is_zero()
}

/// How often a worker asks whether a report is due.
pub fn period() -> Duration {
    if is_wanted() { naptime().min(status_interval()) } else { naptime() }
}

#[pg_guard]
#[unsafe(no_mangle)]
pub extern "C-unwind" fn coldfront_status_main(database: pg_sys::Datum) {
    BackgroundWorker::attach_signal_handlers(SignalWakeFlags::SIGHUP | SignalWakeFlags::SIGTERM);
    process::connect_worker(database);
    config::override_setting(c"synchronous_commit", c"local");
    config::override_setting(c"lock_timeout", c"2s");
    config::override_setting(c"jit", c"off");
    interruptible(report_if_due);
}

fn report_if_due() {
    let question = json!({"status_interval": status_interval()});
    // An engine that is down has an alert of its own.
    if step(|| Ok(metrics::has_extension()? && metrics::call_engine(&question))) != Some(Ok(true)) {
        return;
    }
    let Some(gauges) = step(|| metrics::ask(GAUGES)) else { return };
    let gauges = gauges.inspect_err(|cause| pgrx::warning!("coldfront: could not collect metrics: {cause}")).ok();
    // After a failure too, the engine needs to know how long the attempt took.
    let report = json!({"status": {"gauges": gauges}});
    step(|| Ok(metrics::call_engine(&report)));
}

/// Runs `work` in a transaction. Returns `None` if the worker should exit, because the server is stopping or because it
/// is in the way of a statement such as ALTER TABLE or DROP DATABASE.
pub(super) fn step<T>(
    work: impl FnOnce() -> pgrx::spi::Result<T> + UnwindSafe + RefUnwindSafe,
) -> Option<Result<T, String>> {
    if BackgroundWorker::sigterm_received() {
        return None;
    }
    timeout::limit(STEP_TIMEOUT_MS);
    let outcome = yielding::run(|| try_transaction(|| (!locks::is_database_locked()).then(work).transpose()));
    timeout::unlimit();
    // A cancellation that came too late must not hit the next transaction.
    interrupts::take_cancel();
    outcome?.transpose()
}
