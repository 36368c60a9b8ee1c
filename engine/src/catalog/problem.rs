//! Records the latest problem with a lake's catalog. It is used for error messages only, and never affects a request.

use std::sync::{Mutex, PoisonError};
use std::time::Instant;

/// The category of a problem.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProblemKind {
    /// The connection failed, the request timed out, or the response was truncated.
    Unreachable,
    /// The catalog requires credentials, but this database has none.
    Anonymous,
    /// The credentials were rejected (401).
    Unauthorized,
    /// The credentials are valid but lack a privilege (403).
    Forbidden,
    /// The object store of an embedded lake rejected its credentials.
    StoreForbidden,
    /// The storage of an embedded lake cannot be read or written.
    StoreFailing,
    /// The catalog does not know the warehouse.
    NoWarehouse,
    /// The catalog returns an older state than it has acknowledged.
    Behind,
    /// The table of this name does not have the expected UUID.
    OtherTable,
    /// The catalog refuses a valid request until its settings change.
    Refusing,
    /// The catalog responded to a valid request with this error status.
    Failing(u16),
}

/// A problem with a catalog.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    pub kind: ProblemKind,
    /// Names the catalog and the cause; holds no credential.
    pub message: String,
    pub at: Instant,
}

/// Stores the latest problem of one catalog, and logs the start and the end of an outage.
pub struct Problems {
    address: String,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    latest: Option<Problem>,
    /// The catalog has not answered since `latest`.
    unreachable: bool,
}

impl Problems {
    pub fn new(address: String) -> Self {
        Self { address, state: Mutex::default() }
    }

    pub fn record(&self, kind: ProblemKind, message: String) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let known = state.latest.as_ref().is_some_and(|p| p.kind == kind && p.message == message);
        let unreachable = kind == ProblemKind::Unreachable;
        if !known || (unreachable && !state.unreachable) {
            tracing::warn!(%message, "Iceberg catalog problem");
        }
        state.unreachable = unreachable;
        state.latest = Some(Problem { kind, message, at: Instant::now() });
    }

    /// Records that the catalog responded.
    pub fn answered(&self) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        if std::mem::take(&mut state.unreachable) {
            tracing::info!(catalog = %self.address, "Iceberg catalog is reachable again");
        }
    }

    pub fn since(&self, since: Instant) -> Option<Problem> {
        let state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.latest.clone().filter(|p| p.at >= since)
    }
}
