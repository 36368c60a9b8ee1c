//! The launcher of a standby, which starts the [builds of its indexes](super::standby_indexes) and the
//! [verification](super::verification) of its files.
//!
//! The launcher of drains starts only after recovery, so a standby has one of its own. It exits with the promotion, and at
//! once on a primary.

use std::time::{Duration, Instant};

use pgrx::{
    bgworkers::{BackgroundWorker, SignalWakeFlags},
    pg_guard, pg_sys,
};

use super::{jobs, reload_config, rounds::Rounds, unused};
use crate::{
    gucs::maintenance::naptime,
    pg::{process, xact},
};

/// The launcher notices a promotion within this time, and then frees its worker slot.
const PROMOTION_INTERVAL: Duration = Duration::from_secs(5);
/// No hook sees the replay of CREATE EXTENSION, so all databases are visited again after this many rounds.
const ROUNDS_BETWEEN_SEARCHES: u32 = 30;

#[pg_guard]
#[unsafe(no_mangle)]
pub extern "C-unwind" fn coldfront_standby_main(_arg: pg_sys::Datum) {
    BackgroundWorker::attach_signal_handlers(SignalWakeFlags::SIGHUP | SignalWakeFlags::SIGTERM);
    if !xact::is_on_standby() {
        return;
    }
    process::connect_worker_to_cluster();
    let (mut rounds, mut forgot_at) = (Rounds::new(&[&jobs::INDEXES, &jobs::VERIFICATION]), Instant::now());
    while xact::is_on_standby() && BackgroundWorker::wait_latch(Some(rounds.advance().min(PROMOTION_INTERVAL))) {
        reload_config();
        if forgot_at.elapsed() > naptime() * ROUNDS_BETWEEN_SEARCHES {
            unused::forget();
            forgot_at = Instant::now();
        }
    }
}
