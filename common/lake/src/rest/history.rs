//! Decides whether a table's history proves that a commit was not applied.
//!
//! That a snapshot is not listed proves nothing by itself: it may have expired, and some catalogs list only the current one.

use std::collections::HashMap;

/// A snapshot as the catalog lists it.
pub struct Link {
    pub id: i64,
    pub parent: Option<i64>,
    pub sequence_number: i64,
}

/// Whether every snapshot between `base` and `head` is listed. A `base` of `None` is the table before its first snapshot.
pub fn is_complete(snapshots: impl Iterator<Item = Link>, head: Option<i64>, base: Option<i64>) -> bool {
    let mut unvisited: HashMap<i64, Link> = snapshots.map(|link| (link.id, link)).collect();
    let mut at = head;
    while at != base {
        match at.and_then(|id| unvisited.remove(&id)) {
            // Some catalogs omit a parent that they do not list, so only the sequence number identifies the first snapshot.
            Some(link) if link.parent.is_some() || link.sequence_number <= 1 => at = link.parent,
            _ => return false,
        }
    }
    true
}
