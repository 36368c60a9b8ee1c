//! The names, labels and help texts of the compactor's metrics.

use coldfront_telemetry::maintenance::{COMPACTOR_FAILURES, GAUGES};
use coldfront_telemetry::metrics::{Described, Metrics, TASK_BUCKETS};

pub const RUNS_TOTAL: &str = "coldfront_compactor_runs_total";
pub const FAILURES_TOTAL: &str = COMPACTOR_FAILURES.0;
pub const FILES_REWRITTEN_TOTAL: &str = "coldfront_compactor_files_rewritten_total";
pub const FILES_WRITTEN_TOTAL: &str = "coldfront_compactor_files_written_total";
pub const ROWS_TOTAL: &str = "coldfront_compactor_rows_total";
pub const BYTES_READ_TOTAL: &str = "coldfront_compactor_bytes_read_total";
pub const BYTES_WRITTEN_TOTAL: &str = "coldfront_compactor_bytes_written_total";
pub const CONFLICTS_TOTAL: &str = "coldfront_compactor_conflicts_total";
pub const SNAPSHOTS_EXPIRED_TOTAL: &str = "coldfront_compactor_snapshots_expired_total";
pub const OBJECTS_REMOVED_TOTAL: &str = "coldfront_compactor_objects_removed_total";
pub const BYTES_REMOVED_TOTAL: &str = "coldfront_compactor_bytes_removed_total";
pub const FILES_MOVED_TOTAL: &str = "coldfront_compactor_files_moved_total";
pub const BYTES_MOVED_TOTAL: &str = "coldfront_compactor_bytes_moved_total";
pub const REQUESTS_TOTAL: &str = "coldfront_compactor_requests_total";
pub const TASK_SECONDS: &str = "coldfront_compactor_task_seconds";

pub const ALL: Metrics = Metrics { counters: COUNTERS, gauges: GAUGES, histograms: HISTOGRAMS, buckets: TASK_BUCKETS };

const COUNTERS: &[Described] = &[
    (RUNS_TOTAL, &["table", "task"], "Runs of a task over a table"),
    COMPACTOR_FAILURES,
    (FILES_REWRITTEN_TOTAL, &["table", "task"], "Data files that compaction replaced"),
    (FILES_WRITTEN_TOTAL, &["table", "task"], "Data files that compaction wrote"),
    (ROWS_TOTAL, &["table", "task"], "Rows that compaction wrote"),
    (BYTES_READ_TOTAL, &["table", "task"], "Bytes of the files that compaction replaced"),
    (BYTES_WRITTEN_TOTAL, &["table", "task"], "Bytes of the files that compaction wrote"),
    (
        CONFLICTS_TOTAL,
        &["table", "task"],
        "Rewritten groups of files that were discarded because of concurrent changes",
    ),
    (SNAPSHOTS_EXPIRED_TOTAL, &["table", "task"], "Snapshots expired"),
    (OBJECTS_REMOVED_TOTAL, &["table", "task"], "Objects removed from the store"),
    (BYTES_REMOVED_TOTAL, &["table", "task"], "Bytes of the objects that the task `orphans` removed"),
    (FILES_MOVED_TOTAL, &["table", "task"], "Files that the task `offload` moved to a bucket or back"),
    (BYTES_MOVED_TOTAL, &["table", "task"], "Bytes of the files that the task `offload` moved"),
    (REQUESTS_TOTAL, &["table", "task"], "Requests to the catalog and the object store"),
];
const HISTOGRAMS: &[Described] = &[(TASK_SECONDS, &["table", "task"], "Duration of a task, in seconds")];
