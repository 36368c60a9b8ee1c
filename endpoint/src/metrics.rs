//! The endpoint's metrics. No label names a role, a database or a table, because clients choose those names.

use std::net::SocketAddr;
use std::time::Duration;

use coldfront_telemetry::http::{self, Health, HttpError, IfInUse};
use coldfront_telemetry::metrics::{Metrics, REQUEST_BUCKETS};
use hyper::StatusCode;

const REQUESTS: &str = "coldfront_endpoint_requests_total";
const DURATION: &str = "coldfront_endpoint_request_seconds";

const ALL: Metrics = Metrics {
    counters: &[(REQUESTS, &["status"], "Requests whose headers were accepted, by the HTTP status of the response")],
    gauges: &[],
    histograms: &[(DURATION, &[], "Duration of requests")],
    buckets: REQUEST_BUCKETS,
};

/// The program has no role with which it could probe the database, so it is healthy whenever it runs.
pub fn serve(address: SocketAddr) -> Result<(), HttpError> {
    let health = || Health { is_healthy: true, content_type: "text/plain", body: "ok\n".to_owned() };
    http::start(address, IfInUse::Fail, ALL.install()?, health).map(drop)
}

pub fn count_request(status: StatusCode, duration: Duration) {
    metrics::counter!(REQUESTS, "status" => status.as_str().to_owned()).increment(1);
    metrics::histogram!(DURATION).record(duration);
}
