//! How far a table in the lake has advanced, and whether that satisfies a watermark.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{DrainMark, Need, Watermark};
use crate::{commit::Stamp, frame::Source, ident::TableRef};

/// The table property that counts the changes of the write path.
pub const EPOCH_PROPERTY: &str = "coldfront.epoch";
/// A decimal factor keeps both parts of a [`TableWatermark`] readable.
const EPOCH_FACTOR: i64 = 1_000_000_000_000;

/// Asks the engine for a table's [`Progress`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probe {
    pub table: TableRef,
    pub source: Option<Source>,
    /// Bypasses `coldfront.head_refresh_ms`.
    pub is_fresh: bool,
    /// A joint commit to look for in the table's history.
    pub joint: Option<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The table as the catalog has it.
    pub head: TableWatermark,
    /// The sequence number up to which the probe's source shows every commit. It is lower than that of the head if the
    /// reader misses a commit of its own database, as a lagging standby does.
    pub visible: i64,
    /// The properties that hold a [`DrainMark`].
    pub drain_marks: BTreeMap<String, String>,
    /// The latest stamp of each writer, and that of the requested joint commit.
    pub stamps: Vec<Stamp>,
}

/// A position in the history of one table, which is the same on all servers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TableWatermark {
    pub epoch: i64,
    /// Iceberg's sequence number.
    pub sequence: i64,
}

impl TableWatermark {
    pub fn of_number(number: i64) -> Self {
        Self { epoch: number / EPOCH_FACTOR, sequence: number % EPOCH_FACTOR }
    }

    pub fn number(self) -> i64 {
        self.epoch.saturating_mul(EPOCH_FACTOR).saturating_add(self.sequence)
    }

    pub fn covers(self, other: Self) -> bool {
        self.epoch >= other.epoch && self.sequence >= other.sequence
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Coverage {
    Covered,
    Behind,
    /// The writer's server went on without the transaction.
    Lost,
}

impl Progress {
    /// Whether the catalog has what a token needs of this table.
    pub fn coverage(&self, token: &Watermark, need: Need) -> Coverage {
        match need {
            Need::Nothing => Coverage::Covered,
            Need::Drain { xid } => {
                let key =
                    token.writes.as_ref().map(|writes| DrainMark::key(token.server, writes.database, writes.node));
                let mark = key.and_then(|key| DrainMark::parse(self.drain_marks.get(&key)?));
                mark.map_or(Coverage::Behind, |mark| mark.coverage(token, xid))
            }
            Need::Commit { origin, number, joint } => {
                // After a failover, another commit can have the same number.
                let proves = |stamp: &Stamp| stamp.joint == joint || (stamp.origin == origin && stamp.number >= number);
                if self.stamps.iter().any(proves) { Coverage::Covered } else { Coverage::Behind }
            }
        }
    }
}
