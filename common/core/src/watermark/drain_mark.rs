//! The table property in which a drain says whose rows it has moved. This is a stored format.

use std::fmt;

use super::{Coverage, Watermark, token::hex};
use crate::commit::Running;

/// The number of earlier timelines that a mark lists.
const HISTORY_MAX: usize = 16;

/// The PostgreSQL snapshot of a server's latest drain. A WAL position would not do, because transactions become visible
/// in another order than that of their commit records.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DrainMark {
    timeline: u32,
    /// The earlier timelines, newest first, each with the position at which the server left it.
    history: Vec<(u32, u64)>,
    /// Transactions from this one on, and those in `running`, had not ended.
    xmax: u64,
    running: Vec<u64>,
}

impl DrainMark {
    pub const KEY_PREFIX: &str = "coldfront.drained.";

    /// Returns the property of a database. Its standbys keep that name when they are promoted.
    pub fn key(server: u64, database: u32, node: u32) -> String {
        format!("{}{server:x}-{database:x}-{node:x}", Self::KEY_PREFIX)
    }

    pub fn new(timeline: u32, mut history: Vec<(u32, u64)>, snapshot: Running) -> Self {
        history.truncate(HISTORY_MAX);
        let xmax = snapshot.from.unwrap_or(0);
        Self { timeline, history, xmax, running: snapshot.earlier.into_iter().filter(|xid| *xid < xmax).collect() }
    }

    /// Parses `timeline/xmax/ages of the running transactions/history`, and ignores further fields of a later release.
    pub fn parse(text: &str) -> Option<Self> {
        let [timeline, xmax, running, history, ..] = text.split('/').collect::<Vec<_>>()[..] else { return None };
        let xmax: u64 = hex(xmax)?;
        let switch = |item: &str| item.split_once(':').and_then(|(timeline, end)| Some((hex(timeline)?, hex(end)?)));
        Some(Self {
            timeline: hex(timeline)?,
            history: history.split_terminator(',').map(switch).collect::<Option<_>>()?,
            xmax,
            running: running.split_terminator(',').map(|age| xmax.checked_sub(hex(age)?)).collect::<Option<_>>()?,
        })
    }

    /// Whether the drain has seen the transaction `xid`, for which `token` was issued.
    pub fn coverage(&self, token: &Watermark, xid: u64) -> Coverage {
        // A promoted standby reuses the IDs of the transactions that it did not receive.
        let is_inherited = match self.history.iter().find(|(timeline, _)| *timeline == token.timeline) {
            Some((_, end)) => token.position <= *end,
            None => self.history.get(HISTORY_MAX - 1).is_some_and(|(oldest, _)| token.timeline < *oldest),
        };
        if token.timeline < self.timeline && !is_inherited {
            Coverage::Lost
        } else if token.timeline <= self.timeline && xid < self.xmax && !self.running.contains(&xid) {
            Coverage::Covered
        } else {
            Coverage::Behind
        }
    }
}

impl fmt::Display for DrainMark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let running: Vec<_> = self.running.iter().map(|xid| format!("{:x}", self.xmax - xid)).collect();
        let history: Vec<_> = self.history.iter().map(|(timeline, end)| format!("{timeline:x}:{end:x}")).collect();
        write!(f, "{:x}/{:x}/{}/{}", self.timeline, self.xmax, running.join(","), history.join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn coverage(mark: &DrainMark, timeline: u32, position: u64, xid: u64) -> Coverage {
        mark.coverage(&Watermark { server: 1, timeline, position, is_in_lake: false, writes: None }, xid)
    }

    #[test]
    fn the_stored_format_is_stable() {
        let mark =
            DrainMark::new(4, vec![(3, 0x500), (1, 0x100)], Running { from: Some(32), earlier: vec![20, 31, 40] });
        assert_eq!(mark.to_string(), "4/20/c,1/3:500,1:100");
        assert_eq!(DrainMark::parse("4/20/c,1/3:500,1:100/later"), Some(mark));
        assert_eq!(DrainMark::parse("1/20//").unwrap().to_string(), "1/20//");
        assert_eq!(DrainMark::parse("1/20/21/"), None);
    }

    #[test]
    fn a_mark_covers_what_its_snapshot_saw() {
        let mark = DrainMark::parse("4/20/c/3:500,1:100").unwrap();
        let found = [19, 20, 31, 32].map(|xid| coverage(&mark, 4, 0x900, xid));
        assert_eq!(found, [Coverage::Covered, Coverage::Behind, Coverage::Covered, Coverage::Behind]);
        assert_eq!(coverage(&mark, 5, 0x900, 19), Coverage::Behind);
    }

    #[test]
    fn transactions_beyond_a_promotion_are_lost() {
        let mark = DrainMark::parse("4/20//3:500,1:100").unwrap();
        assert_eq!(coverage(&mark, 3, 0x500, 19), Coverage::Covered);
        assert_eq!(coverage(&mark, 3, 0x501, 19), Coverage::Lost);
        assert_eq!(coverage(&mark, 2, 0x101, 19), Coverage::Lost);
        let long =
            DrainMark::new(30, (1..30).rev().map(|n| (n, 9)).collect(), Running { from: Some(32), earlier: vec![] });
        assert_eq!(coverage(&long, 2, 1, 19), Coverage::Covered);
    }
}
