//! The names, labels and help texts of the archiver's metrics.

use coldfront_telemetry::label_value;
use coldfront_telemetry::maintenance::{ARCHIVER_FAILURES, GAUGES};
use coldfront_telemetry::metrics::{Described, Metrics, TASK_BUCKETS};

pub const ROWS_TOTAL: &str = "coldfront_archiver_rows_total";
pub const BYTES_TOTAL: &str = "coldfront_archiver_bytes_total";
pub const CHANGES_TOTAL: &str = "coldfront_archiver_replayed_changes_total";
pub const EXPIRED_ROWS_TOTAL: &str = "coldfront_archiver_expired_rows_total";
pub const PARTITIONS_TOTAL: &str = "coldfront_archiver_partitions_total";
pub const FAILURES_TOTAL: &str = ARCHIVER_FAILURES.0;
pub const PHASE_SECONDS: &str = "coldfront_archiver_phase_seconds";
pub const PASSES_TOTAL: &str = "coldfront_archiver_passes_total";

pub const ALL: Metrics = Metrics { counters: COUNTERS, gauges: GAUGES, histograms: HISTOGRAMS, buckets: TASK_BUCKETS };

/// Initialises a table's counters to zero, because `rate()` misses the event that creates a series.
pub fn from_zero(table: &str) {
    for name in [ROWS_TOTAL, BYTES_TOTAL, CHANGES_TOTAL, EXPIRED_ROWS_TOTAL, FAILURES_TOTAL] {
        ::metrics::counter!(name, "table" => label_value(table)).increment(0);
    }
    for done in ["made", "archived", "expired"] {
        ::metrics::counter!(PARTITIONS_TOTAL, "table" => label_value(table), "done" => done).increment(0);
    }
}

const COUNTERS: &[Described] = &[
    (ROWS_TOTAL, &["table"], "Rows moved to Iceberg"),
    (BYTES_TOTAL, &["table"], "Heap bytes moved to Iceberg"),
    (CHANGES_TOTAL, &["table"], "Row changes captured during an export and replayed in Iceberg"),
    (EXPIRED_ROWS_TOTAL, &["table"], "Cold rows deleted because they were past retention"),
    (PARTITIONS_TOTAL, &["table", "done"], "Partitions that were `made`, `archived` or `expired`"),
    ARCHIVER_FAILURES,
    (PASSES_TOTAL, &[], "Passes over all tables"),
];
const HISTOGRAMS: &[Described] =
    &[(PHASE_SECONDS, &["table", "phase"], "Duration of each phase of a pass, in seconds")];
