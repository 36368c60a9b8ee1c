//! A REST catalog with one table, and the requests that `engine/src/publish/` sends to it.

use coldfront_core::commit::rules::Link;
use coldfront_core::commit::{Head, Stamp, Tag};

/// A snapshot's ID encodes its sequence number.
const IDS_PER_SEQUENCE_NUMBER: i64 = 100;

/// The content of a table is the list of the transactions that were applied to it.
pub type Rows = Vec<u64>;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Snapshot {
    pub id: i64,
    pub parent: Option<i64>,
    pub stamp: Option<(String, Stamp)>,
    pub rows: Rows,
}

/// A tag with the snapshot to which it points.
pub type Reservation = Option<(i64, Tag)>;

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Request {
    pub required_main: Option<Option<i64>>,
    pub required_schema: Option<u64>,
    pub required_tag: Option<Reservation>,
    pub snapshot: Option<(i64, Rows)>,
    pub stamp: Option<(String, Stamp)>,
    pub new_schema: Option<u64>,
    pub new_tag: Option<Reservation>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Catalog {
    pub head: Head,
    pub schema: u64,
    pub branch_commits: usize,
    pub reservation: Reservation,
    /// The unexpired snapshots, oldest first.
    pub snapshots: Vec<Snapshot>,
}

impl Catalog {
    /// Applies a request if its requirements hold. Without `checks_owner`, tags on the same snapshot are alike.
    pub fn apply(&mut self, request: &Request, checks_owner: bool) -> bool {
        let identity = |found: Reservation| found.map(|(id, tag)| (id, checks_owner.then_some(tag.joint)));
        if request.required_main.is_some_and(|id| id != self.head.snapshot)
            || request.required_schema.is_some_and(|id| id != self.schema)
            || request.required_tag.is_some_and(|tag| identity(tag) != identity(self.reservation))
            || request.snapshot.as_ref().is_some_and(|(id, _)| id / IDS_PER_SEQUENCE_NUMBER <= self.head.sequence)
        {
            return false;
        }
        if let Some((id, rows)) = request.snapshot.clone() {
            let in_summary = |(writer, Stamp { number, joint, origin, xid, .. })| {
                (writer, Stamp { number, joint, origin, xid, ..Stamp::default() })
            };
            self.add(id, request.stamp.clone().map(in_summary), rows);
        }
        self.head.stamps.0.extend(request.stamp.clone());
        self.schema = request.new_schema.unwrap_or(self.schema);
        self.reservation = request.new_tag.unwrap_or(self.reservation);
        self.head.tag = self.reservation.map(|(_, tag)| tag);
        true
    }

    /// Commits as another program, which ignores tags and leaves no stamp.
    pub fn commit_foreign(&mut self) {
        self.add(self.new_id(0), None, self.rows());
    }

    /// Commits to another branch, which only takes a sequence number.
    pub fn commit_to_branch(&mut self) {
        self.head.sequence += 1;
        self.branch_commits += 1;
    }

    fn add(&mut self, id: i64, stamp: Option<(String, Stamp)>, rows: Rows) {
        self.snapshots.push(Snapshot { id, parent: self.head.snapshot.replace(id), stamp, rows });
        self.head.sequence += 1;
    }

    /// Returns an ID for a transaction's snapshot on the current head.
    pub fn new_id(&self, xid: u64) -> i64 {
        (self.head.sequence + 1) * IDS_PER_SEQUENCE_NUMBER + xid as i64
    }

    /// Removes all snapshots but the tagged one and the newest `kept`.
    pub fn expire(&mut self, kept: usize) {
        let (oldest, tagged) = (self.snapshots[self.snapshots.len() - kept].id, self.reservation.map(|(id, _)| id));
        self.snapshots.retain(|snapshot| snapshot.id >= oldest || Some(snapshot.id) == tagged);
    }

    fn find(&self, id: Option<i64>) -> Option<&Snapshot> {
        self.snapshots.iter().find(|snapshot| Some(snapshot.id) == id)
    }

    /// As in the engine, a snapshot that is not listed reads as an empty table.
    pub fn rows_at(&self, id: Option<i64>) -> Rows {
        self.find(id).map(|snapshot| snapshot.rows.clone()).unwrap_or_default()
    }

    pub fn rows(&self) -> Rows {
        self.rows_at(self.head.snapshot)
    }

    pub fn lacks(&self, id: Option<i64>) -> bool {
        id.is_some() && self.find(id).is_none()
    }

    pub fn ancestry(&self) -> impl Iterator<Item = Link<'_>> {
        let snapshots = std::iter::successors(self.find(self.head.snapshot), |snapshot| self.find(snapshot.parent));
        snapshots.map(|Snapshot { id, parent, stamp, .. }| Link {
            id: *id,
            parent: *parent,
            stamp: stamp.as_ref().map(|(writer, stamp)| (writer.as_str(), *stamp)),
        })
    }
}
