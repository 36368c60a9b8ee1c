//! Identifies the state of a cold table that a scan reads.

use coldfront_core::ident::TableRef;

/// A state of a cold table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Version {
    /// The latest state.
    Head,
    /// An Iceberg snapshot.
    At(i64),
    /// Before the first snapshot.
    Empty,
}

impl Version {
    /// Returns the state for an Iceberg snapshot ID, where `None` means that the table has no snapshot.
    pub fn of_snapshot(snapshot: Option<i64>) -> Self {
        snapshot.map_or(Self::Empty, Self::At)
    }
}

/// The state in which a cold table was read.
#[derive(Debug, Clone)]
pub struct Served {
    pub table: TableRef,
    pub version: Version,
    /// The WAL position at the time of the read.
    pub position: u64,
}
