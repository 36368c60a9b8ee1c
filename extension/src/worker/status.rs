//! Collects `coldfront.status` and the result of `coldfront.check()` for the engine's metrics.
//!
//! Unlike the other metrics, these need requests to the lake, so they have a worker of their own. If a store stopped
//! responding, they would otherwise delay the very reports that show its effect on maintenance.
//!
//! The worker first asks the engine whether a report is due. Only the engine knows whether it serves metrics, and
//! whether it has lost the last report in a restart.

use std::time::Duration;

use serde_json::json;

use super::{attempt::Steps, metrics};
use crate::{
    catalog::installation,
    gucs::maintenance::{naptime, status_interval},
};

const GAUGES: &str =
    "SELECT jsonb_agg(jsonb_build_array(metric, relation, state, value)) FROM coldfront._status_gauges()";

pub fn is_wanted() -> bool {
    metrics::are_wanted() && !status_interval().is_zero()
}

/// How often a worker asks whether a report is due.
pub fn period() -> Duration {
    if is_wanted() { naptime().min(status_interval()) } else { naptime() }
}

pub fn run(steps: Steps) {
    let question = json!({"status_interval": status_interval()});
    // An engine that is down has an alert of its own.
    if steps.run(|| Ok(installation::is_current() && metrics::call_engine(&question))) != Some(Ok(true)) {
        return;
    }
    let Some(gauges) = steps.run(|| metrics::ask(GAUGES)) else { return };
    let gauges = gauges.inspect_err(|cause| pgrx::warning!("coldfront: could not collect metrics: {cause}")).ok();
    // After a failure too, the engine needs to know how long the attempt took.
    let report = json!({"status": {"gauges": gauges}});
    steps.run(|| Ok(metrics::call_engine(&report)));
}
