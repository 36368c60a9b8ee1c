//! What must hold in every state.

use coldfront_core::commit::rules::{Reader, Visible};
use coldfront_core::commit::{Running, Server, Standing};

use crate::catalog::Rows;
use crate::system::{Action, Database, Network, Node, OldReader, Phase, State, Transaction, Work, successor};

/// Recovery takes far fewer steps than this, unless it is in a loop.
const RECOVERY_STEPS_MAX: usize = 40;

impl State {
    /// Mirrors `visible_state` in `engine/src/instance/view.rs`. Returns `None` for a serialization failure.
    fn read(&self, server: &Server, latest: &Database, snapshot: &OldReader) -> Option<Rows> {
        let seen =
            if snapshot.database.rows_changed_by == latest.rows_changed_by { latest } else { &snapshot.database };
        let (reader, head) =
            (Reader { pointer: &seen.pointer, server, running: &snapshot.running }, &self.catalog.head);
        let visible = match reader.standing(head) {
            Standing::Current => Visible::Snapshot(head.snapshot),
            Standing::Pending | Standing::Missing => Visible::Recorded,
            Standing::Ahead => reader.visible(head, self.catalog.ancestry()),
        };
        match visible {
            Visible::Snapshot(id) => Some(self.catalog.rows_at(id)),
            Visible::Recorded => Some(seen.recorded.clone().unwrap_or_default()),
            Visible::Unknown => {
                let unseen = Reader::latest(&latest.pointer, server).unseen(head);
                seen.recorded.clone().filter(|_| unseen.iter().any(|(stamp, _)| stamp.origin != server.origin))
            }
        }
    }

    fn row_changes(&self) -> impl Iterator<Item = &Transaction> {
        self.transactions.iter().filter(|transaction| transaction.work.changes_rows())
    }

    fn fits(&self, node: usize, server: &Server, latest: &Database, snapshot: &OldReader) -> bool {
        let Some(rows) = self.read(server, latest, snapshot) else {
            let has_expired =
                self.catalog.snapshots.len() + self.catalog.branch_commits < self.catalog.head.sequence as usize;
            return has_expired;
        };
        self.row_changes().filter(|change| change.node == node).all(|Transaction { xid, changes_heap, .. }| {
            // Only a lone commit that PostgreSQL has not recorded may be either visible or not.
            rows.contains(xid) == snapshot.database.committed.contains(xid)
                || !(*changes_heap || latest.committed.contains(xid))
        })
    }

    /// Checks a new statement on each server and on the standby, and the statement with an old snapshot.
    pub fn reads_fit(&self) -> bool {
        self.nodes.iter().enumerate().all(|(node, Node { server, database, standby, .. })| {
            let on_standby = |standby: &Database| {
                let server = Server { origin: successor(server.origin), is_following: true, ..server.clone() };
                self.fits(node, &server, standby, &OldReader { database: standby.clone(), running: Running::default() })
            };
            self.fits(node, server, database, &self.snapshot(node))
                && standby.as_ref().is_none_or(on_standby)
                && self.old_reader.as_ref().is_none_or(|old| node != 0 || self.fits(node, server, database, old))
        })
    }

    /// An acknowledged transaction is in the lake once, or its database still has the request.
    pub fn applies_once(&self) -> bool {
        let rows = self.catalog.rows();
        self.row_changes().all(|Transaction { xid, node, is_acknowledged, .. }| {
            let pointer = &self.nodes[*node].database.pointer;
            let is_pending = pointer.pending.is_some() && pointer.stamp().xid == *xid;
            match rows.iter().filter(|applied| *applied == xid).count() {
                0 => !is_acknowledged || is_pending || self.forfeited.contains(xid),
                count => count == 1,
            }
        })
    }

    /// Of two updates that take effect, the later one has seen the earlier one.
    pub fn updates_are_serial(&self) -> bool {
        let rows = self.catalog.rows();
        let is_decided = |Transaction { xid, node, .. }: &&Transaction| {
            rows.contains(xid) || self.nodes[*node].database.committed.contains(xid)
        };
        let updates: Vec<_> =
            self.row_changes().filter(|change| change.work == Work::Update).filter(is_decided).collect();
        updates.windows(2).all(|pair| pair[1].base.contains(&pair[0].xid))
    }

    /// Once the sessions and the network are idle, the workers alone publish everything and remove all tags.
    pub fn settles(&self) -> bool {
        let is_busy = !self.in_flight.is_empty() || self.nodes.iter().any(|node| node.phase != Phase::Idle);
        // The loss of a joint commit requires take_over().
        if is_busy || self.transactions.iter().any(|lost| lost.changes_heap && self.forfeited.contains(&lost.xid)) {
            return true;
        }
        let step = |state: &Self| {
            let workers = (0..state.nodes.len()).map(|node| Action::Continue(node, Network::Prompt));
            workers.chain([Action::Replicate]).find_map(|action| state.after(action))
        };
        let last = std::iter::successors(step(self), step).take(RECOVERY_STEPS_MAX).last();
        let Self { catalog, nodes, .. } = last.as_ref().unwrap_or(self);
        catalog.reservation.is_none()
            && nodes.iter().all(|Node { server, database: Database { pointer, .. }, .. }| {
                pointer.pending.is_none()
                    && Reader::latest(pointer, server).standing(&catalog.head) == Standing::Current
            })
    }
}
