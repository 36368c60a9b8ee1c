//! The names, labels and help texts of the engine's metrics. Their values are computed elsewhere.
//!
//! To add a metric, define a constant and add it to the list for its type. Then run `make reference`.

use std::sync::atomic::{AtomicBool, Ordering};

use coldfront_core::frame::FallbackCause;
use coldfront_core::sqlstate;
use coldfront_telemetry::maintenance;
use coldfront_telemetry::metrics::{Described, Metrics, REQUEST_BUCKETS, Recorder, RecorderError};

pub const GATEWAY_REQUESTS_TOTAL: &str = "coldfront_gateway_requests_total";
pub const GATEWAY_REQUEST_SECONDS: &str = "coldfront_gateway_request_seconds";
pub const GATEWAY_UPSTREAM_FAILURES_TOTAL: &str = coldfront_lake::rest::metric::FAILURES_TOTAL;
pub const GATEWAY_UPSTREAM_RETRIES_TOTAL: &str = coldfront_lake::rest::metric::RETRIES_TOTAL;
pub const GATEWAY_TOKEN_REQUESTS_TOTAL: &str = coldfront_lake::rest::metric::TOKEN_REQUESTS_TOTAL;
pub const GATEWAY_COMMITS_TOTAL: &str = coldfront_lake::rest::metric::COMMITS_TOTAL;
pub const GATEWAY_REGISTRATIONS: &str = "coldfront_gateway_registrations";

pub const SESSIONS: &str = "coldfront_engine_sessions";
pub const STATEMENTS_TOTAL: &str = "coldfront_engine_statements_total";
pub const STATEMENT_SECONDS: &str = "coldfront_engine_statement_seconds";
pub const PUSHDOWN_FALLBACKS_TOTAL: &str = "coldfront_engine_pushdown_fallbacks_total";
pub const ROWS_SENT_TOTAL: &str = "coldfront_engine_rows_sent_total";
pub const SENT_BYTES_TOTAL: &str = "coldfront_engine_sent_bytes_total";
pub const ROWS_RECEIVED_TOTAL: &str = "coldfront_engine_rows_received_total";
pub const RECEIVED_BYTES_TOTAL: &str = "coldfront_engine_received_bytes_total";
pub const INSTANCES: &str = "coldfront_engine_instances";
pub const PARKED_STREAMS_TOTAL: &str = "coldfront_engine_parked_streams_total";
pub const QUEUED_STATEMENTS: &str = "coldfront_engine_queued_statements";
pub const STUCK_STATEMENTS: &str = "coldfront_engine_stuck_statements";
pub const QUEUE_SECONDS: &str = "coldfront_engine_queue_seconds";
pub const REPEATED_STATEMENTS_TOTAL: &str = "coldfront_engine_repeated_statements_total";
pub const SPILLED_BYTES_TOTAL: &str = "coldfront_engine_spilled_bytes_total";
pub const SPILL_BYTES: &str = "coldfront_engine_spill_bytes";
pub const SPILL_LIMIT_BYTES: &str = "coldfront_engine_spill_limit_bytes";
pub const REPORT_DUE: &str = "coldfront_engine_report_due_timestamp_seconds";
pub const STATUS_DUE: &str = "coldfront_status_due_timestamp_seconds";
pub const STAGED_REMOVED_TOTAL: &str = "coldfront_engine_staged_objects_removed_total";

pub const CACHE_HITS: &str = "coldfront_engine_cache_hits_total";
pub const CACHE_MISSES: &str = "coldfront_engine_cache_misses_total";
pub const CACHE_ERRORS: &str = "coldfront_engine_cache_errors_total";
pub const CACHE_MEMORY_BYTES: &str = "coldfront_engine_cache_memory_bytes";
pub const CACHE_DISK_CAPACITY_BYTES: &str = "coldfront_engine_cache_disk_capacity_bytes";
pub const COLUMN_CACHE_BYTES: &str = "coldfront_engine_column_cache_bytes";
pub const COLUMN_CACHE_HITS: &str = "coldfront_engine_column_cache_hits_total";
pub const DECODED_COLUMNS: &str = "coldfront_engine_column_cache_loads_total";
pub const STORE_READS: &str = "coldfront_engine_store_reads_total";
pub const STORE_READ_BYTES: &str = "coldfront_engine_store_read_bytes_total";

pub const INDEX_SEEKS_TOTAL: &str = "coldfront_engine_index_seeks_total";
pub const INDEX_DECLINED_TOTAL: &str = "coldfront_engine_index_declined_seeks_total";
pub const INDEX_UNPACKED_BYTES_TOTAL: &str = "coldfront_engine_index_unpacked_bytes_total";
pub const INDEX_EVICTIONS_TOTAL: &str = "coldfront_engine_index_evictions_total";
pub const INDEX_DAMAGED_TOTAL: &str = "coldfront_engine_index_damaged_files_total";
pub const INDEX_BUILDS_TOTAL: &str = "coldfront_engine_index_builds_total";
pub const INDEX_MERGES_TOTAL: &str = "coldfront_engine_index_merges_total";
pub const INDEX_BYTES: &str = "coldfront_engine_index_bytes";

pub const DAMAGED_FILES: &str = "coldfront_damaged_files";

/// The delta metrics describe relations on the write path `wal`.
pub const DELTA_ROWS: &str = "coldfront_delta_rows";
pub const DELTA_BYTES: &str = "coldfront_delta_bytes";
pub const DELTA_OLDEST: &str = "coldfront_delta_oldest_timestamp_seconds";
pub const DELTA_HOLDERS: &str = "coldfront_delta_holders";
pub const DELTA_DRAINS_TOTAL: &str = "coldfront_delta_drains_total";
pub const DELTA_DRAIN_SECONDS_TOTAL: &str = "coldfront_delta_drain_seconds_total";

pub const ROLLUP_STALE_SINCE: &str = "coldfront_rollup_stale_since_timestamp_seconds";
pub const ROLLUP_REFRESHED: &str = "coldfront_rollup_refreshed_timestamp_seconds";
pub const ROLLUP_PROGRESS: &str = "coldfront_rollup_progress_ratio";
pub const ROLLUP_FAILED: &str = "coldfront_rollup_failed";

/// Counters with their help texts.
pub const COUNTERS: &[Described] = &[
    (GATEWAY_REQUESTS_TOTAL, &["method", "route", "status"], "Requests served by the Iceberg gateway"),
    (
        GATEWAY_UPSTREAM_FAILURES_TOTAL,
        &["cause"],
        "Failed catalog requests: `connect`, `lost`, `status`, `throttled`, `credentials` or `abandoned`",
    ),
    (
        GATEWAY_UPSTREAM_RETRIES_TOTAL,
        &["cause"],
        "Retried catalog requests: `connect`, `lost`, `status`, `throttled` or `token`",
    ),
    (GATEWAY_TOKEN_REQUESTS_TOTAL, &["outcome"], "Requests for an OAuth2 token: `ok` or `failed`"),
    (GATEWAY_COMMITS_TOTAL, &["outcome"], "Commits to a REST catalog: `committed`, `refused`, `not_sent` or `unknown`"),
    (STATEMENTS_TOTAL, &["kind", "outcome"], "Completed statements, whose outcome is `ok` or a SQLSTATE"),
    (
        PUSHDOWN_FALLBACKS_TOTAL,
        &["cause"],
        "Queries that were planned for pushdown and then executed by PostgreSQL, by cause",
    ),
    (ROWS_SENT_TOTAL, &[], "Rows sent to PostgreSQL"),
    (SENT_BYTES_TOTAL, &[], "Bytes of Arrow data sent to PostgreSQL"),
    (ROWS_RECEIVED_TOTAL, &[], "Rows received from PostgreSQL"),
    (RECEIVED_BYTES_TOTAL, &[], "Bytes of Arrow data received from PostgreSQL"),
    (
        PARKED_STREAMS_TOTAL,
        &[],
        "Result streams buffered so that another statement could have their connection or memory",
    ),
    (
        REPEATED_STATEMENTS_TOTAL,
        &["cause"],
        "Statements that started again before their first row, after a wait in the `queue` or for lack of `memory`",
    ),
    (SPILLED_BYTES_TOTAL, &[], "Bytes of buffered inputs and results that were written to disk"),
    (CACHE_HITS, &["tier"], "Blocks of table files that were found in the cache, in `memory` or on `disk`"),
    (CACHE_MISSES, &[], "Blocks of table files that had to be read from the store"),
    (COLUMN_CACHE_HITS, &[], "Columns of row groups and block ranges that queries found decoded in memory"),
    (DECODED_COLUMNS, &[], "Columns that were decoded for that cache"),
    (CACHE_ERRORS, &[], "Failures of the disk cache, such as damaged entries"),
    (INDEX_SEEKS_TOTAL, &[], "Lookups that an index on cold rows answered"),
    (INDEX_DECLINED_TOTAL, &[], "Lookups that were left to a scan because an index did not cover their files"),
    (
        INDEX_UNPACKED_BYTES_TOTAL,
        &[],
        "Bytes of Parquet pages that lookups unpacked; nested columns and the files of other writers count with their stored size",
    ),
    (INDEX_BUILDS_TOTAL, &[], "Parts of indexes that were built from data files"),
    (INDEX_MERGES_TOTAL, &[], "Parts of indexes that were built by merging other parts"),
    (
        INDEX_EVICTIONS_TOTAL,
        &["kind"],
        "Parts of indexes that were removed for lack of space (`run`); the kind `copy` stays at zero",
    ),
    (INDEX_DAMAGED_TOTAL, &[], "Parts of indexes that were discarded because of a lost or damaged file"),
    (STORE_READS, &[], "Requests that read table files from the store"),
    (STORE_READ_BYTES, &[], "Bytes of table files that were read from the store"),
    (STAGED_REMOVED_TOTAL, &[], "Objects removed from the store because their transaction did not commit"),
    (DELTA_DRAINS_TOTAL, &["database", "table"], "Drains since the server started"),
    (DELTA_DRAIN_SECONDS_TOTAL, &["database", "table"], "Time spent in drains since the server started"),
    maintenance::ARCHIVER_FAILURES,
    maintenance::COMPACTOR_FAILURES,
];

/// Counters whose labels are known in advance. They are initialised to zero, because `rate()` misses the event that
/// creates a series.
pub const FROM_ZERO: &[(&str, &[(&str, &str)])] = &[
    (GATEWAY_TOKEN_REQUESTS_TOTAL, &[("outcome", "ok")]),
    (GATEWAY_TOKEN_REQUESTS_TOTAL, &[("outcome", "failed")]),
    (GATEWAY_UPSTREAM_RETRIES_TOTAL, &[("cause", "connect")]),
    (GATEWAY_UPSTREAM_RETRIES_TOTAL, &[("cause", "lost")]),
    (GATEWAY_UPSTREAM_RETRIES_TOTAL, &[("cause", "status")]),
    (GATEWAY_UPSTREAM_RETRIES_TOTAL, &[("cause", "token")]),
    (GATEWAY_UPSTREAM_RETRIES_TOTAL, &[("cause", "throttled")]),
    (GATEWAY_UPSTREAM_FAILURES_TOTAL, &[("cause", "connect")]),
    (GATEWAY_UPSTREAM_FAILURES_TOTAL, &[("cause", "lost")]),
    (GATEWAY_UPSTREAM_FAILURES_TOTAL, &[("cause", "status")]),
    (GATEWAY_UPSTREAM_FAILURES_TOTAL, &[("cause", "throttled")]),
    (GATEWAY_UPSTREAM_FAILURES_TOTAL, &[("cause", "credentials")]),
    (GATEWAY_UPSTREAM_FAILURES_TOTAL, &[("cause", "abandoned")]),
    (STATEMENTS_TOTAL, &[("kind", "commit"), ("outcome", sqlstate::RESOLUTION_UNKNOWN)]),
    (STATEMENTS_TOTAL, &[("kind", "publish"), ("outcome", sqlstate::RESOLUTION_UNKNOWN)]),
    (GATEWAY_COMMITS_TOTAL, &[("outcome", "committed")]),
    (GATEWAY_COMMITS_TOTAL, &[("outcome", "refused")]),
    (GATEWAY_COMMITS_TOTAL, &[("outcome", "not_sent")]),
    (GATEWAY_COMMITS_TOTAL, &[("outcome", "unknown")]),
    (PUSHDOWN_FALLBACKS_TOTAL, &[("cause", FallbackCause::Bind.label())]),
    (PUSHDOWN_FALLBACKS_TOTAL, &[("cause", FallbackCause::Data.label())]),
    (PUSHDOWN_FALLBACKS_TOTAL, &[("cause", FallbackCause::Parameter.label())]),
    (PUSHDOWN_FALLBACKS_TOTAL, &[("cause", FallbackCause::HeapRows.label())]),
    (CACHE_HITS, &[("tier", "memory")]),
    (CACHE_HITS, &[("tier", "disk")]),
    (CACHE_MISSES, &[]),
    (CACHE_ERRORS, &[]),
    (COLUMN_CACHE_HITS, &[]),
    (DECODED_COLUMNS, &[]),
    (INDEX_SEEKS_TOTAL, &[]),
    (INDEX_DECLINED_TOTAL, &[]),
    (INDEX_UNPACKED_BYTES_TOTAL, &[]),
    (INDEX_EVICTIONS_TOTAL, &[("kind", "run")]),
    (INDEX_EVICTIONS_TOTAL, &[("kind", "copy")]),
    (INDEX_BUILDS_TOTAL, &[]),
    (INDEX_MERGES_TOTAL, &[]),
    (INDEX_DAMAGED_TOTAL, &[]),
    (STORE_READS, &[]),
    (STORE_READ_BYTES, &[]),
    (ROWS_SENT_TOTAL, &[]),
    (SENT_BYTES_TOTAL, &[]),
    (ROWS_RECEIVED_TOTAL, &[]),
    (RECEIVED_BYTES_TOTAL, &[]),
    (PARKED_STREAMS_TOTAL, &[]),
    (REPEATED_STATEMENTS_TOTAL, &[("cause", "queue")]),
    (REPEATED_STATEMENTS_TOTAL, &[("cause", "memory")]),
    (SPILLED_BYTES_TOTAL, &[]),
    (STAGED_REMOVED_TOTAL, &[]),
];

/// Gauges with their help texts.
pub const GAUGES: &[Described] = &[
    (GATEWAY_REGISTRATIONS, &[], "Lakes registered with the Iceberg gateway"),
    (CACHE_MEMORY_BYTES, &[], "Bytes of blocks and metadata in the memory cache"),
    (COLUMN_CACHE_BYTES, &[], "Bytes of decoded columns in memory"),
    (CACHE_DISK_CAPACITY_BYTES, &[], "Capacity of the disk cache, or 0 if it is not open"),
    (INDEX_BYTES, &[], "Bytes of indexes on disk"),
    (SESSIONS, &[], "Connected sessions"),
    (QUEUED_STATEMENTS, &[], "Statements that wait for a place in the engine"),
    (STUCK_STATEMENTS, &[], "Statements that are still running several seconds after their cancellation"),
    (INSTANCES, &[], "Open DuckDB instances"),
    (SPILL_BYTES, &[], "Bytes of buffered inputs and results that are on disk now"),
    (SPILL_LIMIT_BYTES, &[], "The limit on the bytes of buffered inputs and results on disk"),
];

/// Gauges whose labels are known only at run time.
pub const LABELLED_GAUGES: &[Described] = &[
    (REPORT_DUE, &["database"], "Unix time at which the next report on maintenance is due, or 0 if all have failed"),
    (DAMAGED_FILES, &["database", "table"], "Missing or damaged files that this server knows of"),
    (DELTA_ROWS, &["database", "table"], "Rows waiting to be drained to the lake"),
    (DELTA_BYTES, &["database", "table"], "Bytes of rows waiting to be drained"),
    (DELTA_OLDEST, &["database", "table"], "Unix time of the oldest row waiting to be drained, or 0 if there is none"),
    (DELTA_HOLDERS, &["database", "table"], "Open transactions that block the next drain"),
    (
        ROLLUP_STALE_SINCE,
        &["database", "rollup"],
        "Unix time of the oldest change that awaits a refresh, or 0 if there is none",
    ),
    (ROLLUP_REFRESHED, &["database", "rollup"], "Unix time at which a refresh last stored buckets"),
    (ROLLUP_PROGRESS, &["database", "rollup"], "Completed share of the latest refresh"),
    (ROLLUP_FAILED, &["database", "rollup"], "1 if the latest automatic refresh failed"),
];

/// The gauges that `coldfront._status_gauges()` returns, and the time of the next report.
const STATUS_GAUGES: &[Described] = &[
    (
        "coldfront_status_hot_period_seconds",
        &["database", "table"],
        "How long the rows of a tiered table stay in PostgreSQL",
    ),
    ("coldfront_status_hot_rows", &["database", "table"], "Rows in PostgreSQL"),
    ("coldfront_status_cold_rows", &["database", "table"], "Rows in Iceberg"),
    ("coldfront_status_hot_bytes", &["database", "table"], "Size in PostgreSQL, including indexes"),
    ("coldfront_status_cold_bytes", &["database", "table"], "Size of the data files and their indexes"),
    ("coldfront_status_bucket_bytes", &["database", "table"], "Size of the data files that have been offloaded"),
    ("coldfront_status_saved_bytes", &["database", "table"], "Estimated saving against a heap table"),
    ("coldfront_status_state", &["database", "table", "state"], "1 for the current state of the table"),
    ("coldfront_status_unhealthy", &["database", "table"], "1 if the state is `failing`, `damaged` or `unreachable`"),
    ("coldfront_status_check_errors", &["database"], "Errors that `coldfront.check()` reports"),
    ("coldfront_status_check_warnings", &["database"], "Warnings that `coldfront.check()` reports"),
    ("coldfront_published_age_seconds", &["database", "table"], "Age of the rows that other engines read"),
    ("coldfront_published_bytes", &["database", "table"], "Size of the published files"),
    ("coldfront_published_unhealthy", &["database", "table"], "1 unless the state is `ok` or `exporting`"),
    (STATUS_DUE, &["database"], "Unix time at which these gauges should next be renewed"),
];

/// Histograms with their help texts; all in seconds.
pub const HISTOGRAMS: &[Described] = &[
    (
        GATEWAY_REQUEST_SECONDS,
        &["method", "route"],
        "Time from the headers of a gateway request to the headers of its response",
    ),
    (STATEMENT_SECONDS, &["kind"], "Time from a statement's arrival to its response, in seconds"),
    (QUEUE_SECONDS, &[], "Time that statements have waited for a place in the engine, if they had to wait"),
];

static ARE_SERVED: AtomicBool = AtomicBool::new(false);

pub fn note_served() {
    ARE_SERVED.store(true, Ordering::Relaxed);
}

/// Whether the engine has an address for its metrics. Without one, the costly metrics are not collected.
pub fn are_served() -> bool {
    ARE_SERVED.load(Ordering::Relaxed)
}

/// Starts recording, and exports every series that is known in advance with the value zero.
pub fn install() -> Result<Recorder, RecorderError> {
    let gauges = &[GAUGES, LABELLED_GAUGES, STATUS_GAUGES, maintenance::GAUGES].concat();
    let recorder =
        Metrics { counters: COUNTERS, gauges, histograms: HISTOGRAMS, buckets: REQUEST_BUCKETS }.install()?;
    // A missing gauge would look like an engine that is down.
    for (name, ..) in GAUGES {
        ::metrics::gauge!(*name).increment(0.0);
    }
    for (name, labels) in FROM_ZERO {
        ::metrics::counter!(*name, *labels).increment(0);
    }
    Ok(recorder)
}
