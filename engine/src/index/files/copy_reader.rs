//! Finds rows in a row copy by their positions.
//!
//! A request usually wants many rows of the same copy, often neighbors. A [`Cursor`](super::cursor::Cursor) would descend from
//! the root for each, and search each block. This reader keeps its path, and needs no search in a leaf, whose positions are
//! consecutive.

use std::ops::RangeInclusive;

use super::block::{self, Block};
use super::run::Run;
use crate::index::base::Result;

#[derive(Default)]
pub struct CopyReader {
    /// The identity of the segment that was read last.
    segment: u64,
    /// The blocks from its root to a leaf, each with the positions below it.
    path: Vec<(Block, RangeInclusive<u64>)>,
}

impl CopyReader {
    /// Returns the values of a row, or `None` if the copy does not have it.
    pub fn row(&mut self, copy: &Run, position: u64) -> Result<Option<&[u8]>> {
        let Some(segment) = copy.segments.iter().find(|it| position <= it.outline.last().2) else { return Ok(None) };
        let (outline, last) = (&segment.outline, segment.outline.last().2);
        if last - position >= outline.rows {
            return Ok(None);
        }
        if std::mem::replace(&mut self.segment, outline.identity) != outline.identity {
            self.path.clear();
        }
        while self.path.pop_if(|(_, positions)| !positions.contains(&position)).is_some() {}
        while self.path.len() < outline.height {
            let (extent, positions) = match self.path.last() {
                None => (outline.root, last + 1 - outline.rows..=last),
                Some((parent, positions)) => {
                    let at = block::partition_point(parent.count(), |at| parent.entry(at).place.2 < position);
                    let first = at.checked_sub(1).map_or(*positions.start(), |before| parent.entry(before).place.2 + 1);
                    (parent.entry(at).child(), first..=parent.entry(at).place.2)
                }
            };
            self.path.push((Block(segment.file.read_cached(extent)?), positions));
        }
        Ok(self.path.last().map(|(leaf, positions)| leaf.entry((position - positions.start()) as usize).payload))
    }
}
