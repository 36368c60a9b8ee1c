//! The metrics of maintenance that a database reports (`extension/sql/monitoring/metrics.sql`). The engine exports them
//! for automatic maintenance, and the archiver and the compactor when they run as services.

use crate::metrics::Described;

/// The second word of the names of each program's metrics.
pub const ARCHIVER: &str = "archiver";
pub const COMPACTOR: &str = "compactor";

pub const COMPACTOR_LAST_SUCCESS: &str = "coldfront_compactor_last_success_timestamp_seconds";
pub const COMPACTOR_FAILED: &str = "coldfront_compactor_failed";

pub const GAUGES: &[Described] = &[
    ("coldfront_archiver_lag_seconds", &["table"], "How long the oldest hot rows have been due for archiving"),
    (
        "coldfront_archiver_last_success_timestamp_seconds",
        &["table"],
        "Unix time of the last successful pass over the table, or else of its registration",
    ),
    ("coldfront_archiver_failed", &["table"], "1 if the last pass over the table failed"),
    (
        COMPACTOR_LAST_SUCCESS,
        &["table", "task"],
        "Unix time of the task's last successful run, or else of the table's creation",
    ),
    (COMPACTOR_FAILED, &["table", "task"], "1 if the task's last run failed"),
    (
        "coldfront_compactor_damaged_files",
        &["table", "task"],
        "Missing or damaged files that the last verification found",
    ),
];

pub const ARCHIVER_FAILURES: Described = (
    "coldfront_archiver_failures_total",
    &["table"],
    "Failed passes over a table; without the label, passes that failed before reaching any table",
);
pub const COMPACTOR_FAILURES: Described = (
    "coldfront_compactor_failures_total",
    &["table", "task"],
    "Failed runs; without a table, rounds that were aborted",
);
