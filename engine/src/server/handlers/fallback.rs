//! `Fallback` reports that PostgreSQL executes a query that was planned for pushdown. It has no response.

use coldfront_core::frame::{FallbackCause, Frame};
use metrics::counter;

use crate::metrics as names;
use crate::server::worker::Worker;

pub fn fallback(worker: &Worker, frame: &Frame) {
    match frame.json::<FallbackCause>() {
        Ok(cause) => counter!(names::PUSHDOWN_FALLBACKS_TOTAL, "cause" => cause.label()).increment(1),
        Err(error) => tracing::warn!(session = worker.session.number, %error, "could not decode a fallback report"),
    }
}
