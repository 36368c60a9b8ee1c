//! Lets a scan begin after the deleted rows at the edge of its range.
//!
//! A job that deletes the oldest rows in batches asks for the same end of an index again and again. The engine knows nothing
//! of tombstones, so it would return the rows of all earlier batches each time. A B-tree marks such entries as dead. Here the
//! session remembers the *gap* between the edge and the first row without a tombstone, and leaves it out of later requests.
//!
//! A gap holds only in the state of the lake in which it was found, and for snapshots that see all its tombstones.

use std::{
    cell::RefCell,
    rc::{Rc, Weak},
};

use coldfront_core::index::seek::{Reply, Seek, Task};
use pgrx::pg_sys::{self, Oid, TransactionId};

use crate::{
    delta::tombstone_number,
    engine::{rowid, transaction::OwnState},
    error::Result,
    pg::{
        handles::{Snapshot, Visibility},
        inval, xact,
    },
    table::indexes::{description::ColdIndex, read_ahead::Answer},
};

/// An edge is watched once a scan has met this many deleted rows there.
const DELETED_ROWS_MIN: usize = 32;
const EDGES_MAX: usize = 16;
/// A request asks for at most this many more rows, in place of those that have been deleted since the last one.
const EXTRA_ROWS_MAX: usize = 2048;

/// What a reader sees.
pub struct Scope {
    pub index: Rc<ColdIndex>,
    pub delta: Oid,
    pub own_state: Option<OwnState>,
    pub snapshot: Snapshot<'static>,
}

/// The bound at which the scan of a range begins.
#[derive(Clone, PartialEq, Eq)]
struct Edge {
    index: (Oid, u8),
    is_backward: bool,
    key: Vec<u8>,
}

/// One of the tombstones of a gap. A drain removes all of them, so it shows whether the others still exist.
#[derive(Clone)]
struct Witness {
    file: String,
    position: i64,
    number: i64,
}

#[derive(Clone)]
struct Gap {
    /// The gap has the rows between the edge and this key, but not those with the key.
    end: Vec<u8>,
    /// This is missing if the delete files of the lake have removed all those rows.
    witness: Option<Witness>,
    /// The number of deleted rows by which the last scan has extended the gap. The next one will probably meet as many.
    growth: usize,
    index: Weak<ColdIndex>,
    /// The value of [`inval::changes`].
    changes: u64,
    /// The Iceberg snapshot and the sequence number of the reply.
    lake: (Option<i64>, i64),
    own_state: Option<OwnState>,
    /// These describe the snapshot that has seen the tombstones.
    visibility: Visibility,
    xmax: TransactionId,
    command: u32,
    /// The transaction of that snapshot, if it had an ID, and so may have written some of the tombstones.
    writer: Option<TransactionId>,
}

thread_local! {
    /// The most recently used comes last.
    static GAPS: RefCell<Vec<(Edge, Option<Gap>)>> = const { RefCell::new(Vec::new()) };
}

/// Forgets the gaps whose tombstones the transaction may have written. Cannot fail.
pub fn abort_subtransaction() {
    GAPS.with_borrow_mut(|all| all.iter_mut().for_each(|(_, gap)| _ = gap.take_if(|gap| gap.writer.is_some())));
}

/// Whether a scan of this session has met many deleted rows at the edge of a range of an index.
pub fn are_watched((index, variant): (u32, u8)) -> bool {
    GAPS.with_borrow(|all| all.iter().any(|(edge, _)| edge.index == (Oid::from(index), variant)))
}

impl Gap {
    /// Only the reply can tell whether the lake is in the same state too.
    fn holds(&self, scope: &Scope) -> bool {
        let exists =
            |it: &Witness| tombstone_number(scope.delta, scope.snapshot, &it.file, it.position) == Some(it.number);
        self.changes == inval::changes()
            && std::ptr::eq(self.index.as_ptr(), Rc::as_ptr(&scope.index))
            && self.own_state == scope.own_state
            && self.is_seen_by(scope.snapshot)
            && self.witness.as_ref().is_none_or(exists)
    }

    fn is_seen_by(&self, snapshot: Snapshot<'_>) -> bool {
        let is_not_older = snapshot.visibility() == self.visibility || xact::precedes(self.xmax, snapshot.xmax());
        match self.writer {
            None => is_not_older,
            Some(writer) if xact::is_own(writer) => is_not_older && snapshot.command() >= self.command,
            // SAFETY: the commit log still has the transaction, because freezing the tables would have invalidated them.
            Some(writer) => !snapshot.misses(writer) && unsafe { pg_sys::TransactionIdDidCommit(writer) },
        }
    }

    /// Removes the gap from the range of a request, unless nothing would remain.
    fn narrow(&self, mut request: Seek) -> Option<Seek> {
        request.rows_max = request.rows_max.saturating_add(self.growth.min(EXTRA_ROWS_MAX) as u32);
        let range = &mut request.ranges[0];
        match request.is_backward {
            true => range.high = [&self.end[..], &[0]].concat(),
            false => range.low.clone_from(&self.end),
        }
        (range.low < range.high).then_some(request)
    }
}

/// A scan that has met only deleted rows since the edge of its range.
pub struct Walk {
    edge: Edge,
    deleted_rows: usize,
    witness: Option<Witness>,
    /// The place at which its last reply has ended.
    resume: Option<Vec<u8>>,
}

impl Walk {
    /// Returns the walk that a request begins, or the last one if it continues that.
    pub fn of(request: &Seek, index: &ColdIndex, last: Option<Self>) -> Option<Self> {
        let [range] = &request.ranges[..] else { return None };
        if range.positions.is_some() || request.task != Task::Fetch {
            return None;
        }
        let key = if request.is_backward { &range.high } else { &range.low };
        let edge = Edge { index: (index.oid, index.variant), is_backward: request.is_backward, key: key.clone() };
        match range.resume {
            None => Some(Self { edge, deleted_rows: 0, witness: None, resume: None }),
            Some(_) => last.filter(|last| last.edge == edge && last.resume == range.resume),
        }
    }

    /// Passes the request to `ask`, without the known gap. At a watched edge, the reply has the keys of its rows.
    pub fn ask(
        &mut self,
        scope: &Scope,
        request: &mut Seek,
        mut ask: impl FnMut(&mut Seek) -> Result<Option<Answer>>,
    ) -> Result<Option<Answer>> {
        let known = GAPS.with_borrow(|all| all.iter().find(|(edge, _)| *edge == self.edge).map(|(_, gap)| gap.clone()));
        let Some(known) = known else { return ask(request) };
        let with_keys = || Seek { lists_keys: true, ..request.clone() };
        if let Some(gap) = known.filter(|gap| self.resume.is_none() && gap.holds(scope))
            && let Some(mut narrowed) = gap.narrow(with_keys())
        {
            let answer = ask(&mut narrowed)?;
            if answer.as_ref().is_none_or(|it| (it.reply.snapshot, it.reply.sequence) == gap.lake) {
                self.witness = gap.witness;
                return Ok(answer);
            }
        }
        ask(&mut with_keys())
    }

    /// Records the IDs of the rows with tombstones at the beginning of a reply. The walk goes on if it has no others.
    pub fn advance(mut self, scope: &Scope, reply: &Reply, deleted: &[u64]) -> Option<Self> {
        let end = reply.keys.get(deleted.len()).or(reply.keys.last());
        self.deleted_rows += deleted.len();
        self.resume =
            reply.ranges.first().filter(|_| deleted.len() == reply.rows.len()).and_then(|it| it.resume.clone());
        if let Some(id) = deleted.first().filter(|_| self.witness.is_none() && (end.is_some() || self.resume.is_some()))
        {
            let (file, position) = rowid::resolve(*id, |file, position| (file.to_owned(), position));
            let number = tombstone_number(scope.delta, scope.snapshot, &file, position)?;
            self.witness = Some(Witness { file, position, number });
        }
        if end.is_some() || self.deleted_rows >= DELETED_ROWS_MIN {
            self.watch(end.map(|end| self.gap(scope, reply, end)));
        }
        self.resume.is_some().then_some(self)
    }

    fn gap(&self, Scope { index, own_state, snapshot, .. }: &Scope, reply: &Reply, end: &[u8]) -> Gap {
        Gap {
            end: end.to_vec(),
            witness: self.witness.clone(),
            growth: self.deleted_rows,
            index: Rc::downgrade(index),
            changes: inval::changes(),
            lake: (reply.snapshot, reply.sequence),
            own_state: *own_state,
            visibility: snapshot.visibility(),
            xmax: snapshot.xmax(),
            command: snapshot.command(),
            writer: xact::has_id().then(|| TransactionId::from(xact::id_if_any() as u32)),
        }
    }

    fn watch(&self, gap: Option<Gap>) {
        GAPS.with_borrow_mut(|all| {
            all.retain(|(edge, _)| *edge != self.edge);
            all.drain(..(all.len() + 1).saturating_sub(EDGES_MAX));
            all.push((self.edge.clone(), gap));
        });
    }
}
