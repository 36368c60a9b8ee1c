//! The requests that rollups send to the engine.

use serde::{Deserialize, Serialize};

use crate::{frame::Source, ident::TableRef, ranges::Ranges};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Request {
    /// Response: [`Changed`].
    Changes(Changes),
    /// Sets the metrics of all rollups of the session's database.
    Report(Vec<Status>),
}

/// Asks which rows of a table have been changed by commits that PostgreSQL has not logged.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Changes {
    pub table: TableRef,
    pub source: Option<Source>,
    /// The columns that the rollup reads. The first has the time.
    pub columns: Vec<String>,
    /// Without a mark, everything counts as changed.
    pub since: Option<Mark>,
    /// A snapshot to examine instead of the current one.
    pub until: Option<Until>,
}

/// A snapshot, or the state before the first one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Until {
    pub snapshot: Option<i64>,
}

/// A state of a table. This is a stored format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    pub snapshot: Option<i64>,
    /// The field ID of each column. Another engine can replace a column without a snapshot.
    pub fields: Vec<Option<i32>>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Changed {
    pub mark: Mark,
    pub sequence: i64,
    /// Integers, or days or microseconds since 1970.
    pub times: Ranges,
}

/// Times are in seconds since 1970, and zero stands for none.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Status {
    pub rollup: String,
    pub stale_since: f64,
    pub refreshed_at: f64,
    pub progress: f64,
    pub has_failed: bool,
}
