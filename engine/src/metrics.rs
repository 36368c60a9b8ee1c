//! Names, units and meanings of the engine's metrics, all in one place. It may not compute any of them.
//!
//! A new metric is a constant here and a line in the list of its kind.

use coldfront_core::frame::FallbackCause;

/// Labels: `method`, `route`, `status`.
pub const GATEWAY_REQUESTS_TOTAL: &str = "coldfront_gateway_requests_total";
/// Labels: `method`, `route`.
pub const GATEWAY_REQUEST_SECONDS: &str = "coldfront_gateway_request_seconds";
/// Label: `cause` (`connect`, `lost`, `status`, `token`).
pub const GATEWAY_UPSTREAM_RETRIES_TOTAL: &str = "coldfront_gateway_upstream_retries_total";
/// Label: `outcome` (`ok`, `failed`).
pub const GATEWAY_TOKEN_REQUESTS_TOTAL: &str = "coldfront_gateway_token_requests_total";
/// Label: `outcome` (`committed`, `refused`, `not_sent`, `unknown`).
pub const GATEWAY_COMMITS_TOTAL: &str = "coldfront_gateway_commits_total";
pub const GATEWAY_REGISTRATIONS: &str = "coldfront_gateway_registrations";

pub const SESSIONS: &str = "coldfront_engine_sessions";
/// Labels: `kind` (`hello`, `query`, `fetch`, `exec`, `commit`, `rollback`, `stats`), `outcome` (`ok` or a SQLSTATE).
pub const STATEMENTS_TOTAL: &str = "coldfront_engine_statements_total";
/// Label: `kind`.
pub const STATEMENT_SECONDS: &str = "coldfront_engine_statement_seconds";
/// Label: `cause`.
pub const PUSHDOWN_FALLBACKS_TOTAL: &str = "coldfront_engine_pushdown_fallbacks_total";
pub const ROWS_SENT_TOTAL: &str = "coldfront_engine_rows_sent_total";
pub const SENT_BYTES_TOTAL: &str = "coldfront_engine_sent_bytes_total";
pub const ROWS_RECEIVED_TOTAL: &str = "coldfront_engine_rows_received_total";
pub const RECEIVED_BYTES_TOTAL: &str = "coldfront_engine_received_bytes_total";
pub const INSTANCES: &str = "coldfront_engine_instances";
pub const PARKED_STREAMS_TOTAL: &str = "coldfront_engine_parked_streams_total";
pub const SPILLED_BYTES_TOTAL: &str = "coldfront_engine_spilled_bytes_total";
pub const SPILL_BYTES: &str = "coldfront_engine_spill_bytes";
pub const STAGED_REMOVED_TOTAL: &str = "coldfront_engine_staged_objects_removed_total";

/// Of relations on the write path `wal`. Labels: `database`, `table`.
pub const DELTA_ROWS: &str = "coldfront_delta_rows";
pub const DELTA_BYTES: &str = "coldfront_delta_bytes";
pub const DELTA_OLDEST: &str = "coldfront_delta_oldest_timestamp_seconds";
pub const DELTA_HOLDERS: &str = "coldfront_delta_holders";
pub const DELTA_DRAINS: &str = "coldfront_delta_drains";
pub const DELTA_DRAIN_SECONDS: &str = "coldfront_delta_drain_seconds";

/// Counters with their help texts.
pub const COUNTERS: &[(&str, &str)] = &[
    (GATEWAY_REQUESTS_TOTAL, "Requests served by the Iceberg gateway"),
    (GATEWAY_UPSTREAM_RETRIES_TOTAL, "Requests repeated towards the Iceberg catalog"),
    (GATEWAY_TOKEN_REQUESTS_TOTAL, "Access tokens asked of an OAuth2 endpoint"),
    (GATEWAY_COMMITS_TOTAL, "Iceberg commits that passed the gateway, by outcome"),
    (STATEMENTS_TOTAL, "Statements ended"),
    (PUSHDOWN_FALLBACKS_TOTAL, "Queries that were planned for pushdown and then executed by PostgreSQL, by cause"),
    (ROWS_SENT_TOTAL, "Rows sent to PostgreSQL"),
    (SENT_BYTES_TOTAL, "Bytes of Arrow sent to PostgreSQL"),
    (ROWS_RECEIVED_TOTAL, "Rows received from PostgreSQL"),
    (RECEIVED_BYTES_TOTAL, "Bytes of Arrow received from PostgreSQL"),
    (PARKED_STREAMS_TOTAL, "Result streams that had to make way for another statement of their transaction"),
    (SPILLED_BYTES_TOTAL, "Bytes of parked streams and spooled inputs written to disk"),
    (STAGED_REMOVED_TOTAL, "Objects written for transactions that then failed, and removed again"),
];

/// Counters whose labels are known beforehand. They stand at zero from the start: a rate misses the event that a series
/// begins with.
pub const FROM_ZERO: &[(&str, &[(&str, &str)])] = &[
    (GATEWAY_TOKEN_REQUESTS_TOTAL, &[("outcome", "ok")]),
    (GATEWAY_TOKEN_REQUESTS_TOTAL, &[("outcome", "failed")]),
    (GATEWAY_UPSTREAM_RETRIES_TOTAL, &[("cause", "connect")]),
    (GATEWAY_UPSTREAM_RETRIES_TOTAL, &[("cause", "lost")]),
    (GATEWAY_UPSTREAM_RETRIES_TOTAL, &[("cause", "status")]),
    (GATEWAY_UPSTREAM_RETRIES_TOTAL, &[("cause", "token")]),
    (GATEWAY_COMMITS_TOTAL, &[("outcome", "committed")]),
    (GATEWAY_COMMITS_TOTAL, &[("outcome", "refused")]),
    (GATEWAY_COMMITS_TOTAL, &[("outcome", "not_sent")]),
    (GATEWAY_COMMITS_TOTAL, &[("outcome", "unknown")]),
    (PUSHDOWN_FALLBACKS_TOTAL, &[("cause", FallbackCause::Bind.label())]),
    (PUSHDOWN_FALLBACKS_TOTAL, &[("cause", FallbackCause::Data.label())]),
    (PUSHDOWN_FALLBACKS_TOTAL, &[("cause", FallbackCause::Parameter.label())]),
    (PUSHDOWN_FALLBACKS_TOTAL, &[("cause", FallbackCause::HeapRows.label())]),
    (ROWS_SENT_TOTAL, &[]),
    (SENT_BYTES_TOTAL, &[]),
    (ROWS_RECEIVED_TOTAL, &[]),
    (RECEIVED_BYTES_TOTAL, &[]),
    (PARKED_STREAMS_TOTAL, &[]),
    (SPILLED_BYTES_TOTAL, &[]),
    (STAGED_REMOVED_TOTAL, &[]),
];

/// Gauges with their help texts.
pub const GAUGES: &[(&str, &str)] = &[
    (GATEWAY_REGISTRATIONS, "Lakes registered at the Iceberg gateway"),
    (SESSIONS, "Sessions connected now"),
    (INSTANCES, "DuckDB instances alive now"),
    (SPILL_BYTES, "Bytes of parked streams and spooled inputs on disk now"),
];

/// Gauges that come with their labels.
pub const LABELLED_GAUGES: &[(&str, &str)] = &[
    (DELTA_ROWS, "Rows that wait for a drain to bring them to the lake"),
    (DELTA_BYTES, "Bytes of rows that wait for a drain"),
    (DELTA_OLDEST, "When the oldest row that waits for a drain was committed; 0 for none"),
    (DELTA_HOLDERS, "Open transactions that keep the next drain waiting"),
    (DELTA_DRAINS, "Drains since the server started"),
    (DELTA_DRAIN_SECONDS, "Time that drains took since the server started"),
];

/// Histograms with their help texts; all in seconds.
pub const HISTOGRAMS: &[(&str, &str)] = &[
    (GATEWAY_REQUEST_SECONDS, "Time from the head of a gateway request to the head of its answer"),
    (STATEMENT_SECONDS, "Time from a statement's arrival to its answer, in seconds"),
];
