//! Identifies the state of a cold table that a scan reads.

use coldfront_core::ident::TableRef;

/// A state of a cold table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Version {
    /// The newest one.
    Head,
    /// An Iceberg snapshot.
    At(i64),
    /// Before the first snapshot.
    Empty,
}

impl Version {
    /// The state with this Iceberg snapshot as its newest, or with none.
    pub fn of_snapshot(snapshot: Option<i64>) -> Self {
        snapshot.map_or(Self::Empty, Self::At)
    }
}

/// What a read of a cold table was served.
#[derive(Debug, Clone)]
pub struct Served {
    pub table: TableRef,
    pub version: Version,
    /// The WAL position at the time of the read.
    pub position: u64,
}
