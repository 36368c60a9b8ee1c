//! The decisions of the commit protocol.

use super::{Head, Pending, Plan, Pointer, Running, Server, Stamp, Stamps, Standing, Tag};

/// A statement or a commit, with the pointer that its PostgreSQL snapshot sees.
#[derive(Clone, Copy)]
pub struct Reader<'a> {
    pub pointer: &'a Pointer,
    pub server: &'a Server,
    pub running: &'a Running,
}

/// A snapshot of the main branch.
pub struct Link<'a> {
    pub id: i64,
    pub parent: Option<i64>,
    pub stamp: Option<(&'a str, Stamp)>,
}

/// The state that a reader sees of a table that is [`Standing::Ahead`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Visible {
    Snapshot(Option<i64>),
    /// The state that is stored with the pointer.
    Recorded,
    /// The stored state and possibly commits of other writers, whose history has expired.
    Unknown,
}

impl<'a> Reader<'a> {
    /// Returns a reader whose snapshot is taken now.
    pub fn latest(pointer: &'a Pointer, server: &'a Server) -> Self {
        const NONE: &Running = &Running { from: None, earlier: Vec::new() };
        Self { pointer, server, running: NONE }
    }

    fn fork_name(&self) -> String {
        format!("{}.{:x}", self.pointer.root(), self.server.origin.0)
    }

    /// Whether a writer's commits may have a part in this database. All other writers count as foreign.
    fn tracks(&self, writer: &str) -> bool {
        !self.pointer.is_unregistered
            && (writer == self.pointer.root() || writer == self.pointer.writer || writer == self.fork_name())
    }

    fn sees(&self, writer: &str, stamp: &Stamp) -> bool {
        let (known, server) = (self.pointer.known.of(writer), self.server);
        if !self.tracks(writer) || stamp.number <= known.number {
            return true;
        }
        // A lone commit is decided by its publication, so it counts even if PostgreSQL did not record it. Only a
        // restored server stays at its own point in time, until it has written as a copy.
        stamp.joint == known.joint
            && match stamp.origin == server.origin {
                true => !self.running.contains(stamp.xid),
                false => {
                    server.is_following
                        || server.is_or_succeeds(stamp.origin)
                        || !server.origin.is_same_cluster(stamp.origin)
                        || writer != self.pointer.writer
                }
            }
    }

    /// Returns the latest stamps that the reader does not see, each with the last one that it knows of that writer.
    pub fn unseen(&self, head: &Head) -> Vec<(Stamp, Stamp)> {
        let unseen = head.stamps.0.iter().filter(|(writer, stamp)| !self.sees(writer, stamp));
        unseen.map(|(writer, stamp)| (*stamp, self.pointer.known.of(writer))).collect()
    }

    pub fn standing(&self, head: &Head) -> Standing {
        let pointer = self.pointer;
        let (found, known) = (head.stamps.of(&pointer.writer), pointer.stamp());
        // A commit that changes neither rows nor columns does not keep a delayed earlier request from resetting the
        // stamp. That is harmless unless the request belongs to a joint change that was lost in a failover.
        let may_replace = |stamp: Stamp| {
            found.joint_change == stamp.joint_change
                && found.altered >= stamp.altered
                && found.number <= known.number
                && self.server.is_or_succeeds(found.origin)
        };
        if let Some(Pending { previous, sequence, .. }) = pointer.pending
            && ((found.joint == previous.joint && found.number >= previous.number)
                || (found.joint != known.joint && may_replace(previous) && head.sequence >= sequence))
        {
            return Standing::Pending;
        }
        // Another program has removed the property, and the table is no older than the last commit.
        let is_erased = found.unbroken_since == 0 && pointer.pending.is_none() && head.sequence >= pointer.sequence;
        let is_missing = match found.number == known.number {
            true => found.joint != known.joint,
            false => found.number < known.number && !is_erased,
        };
        let is_reset = may_replace(known) && found.number >= pointer.moved_by;
        if is_missing && !is_reset && !pointer.is_unregistered {
            Standing::Missing
        } else if self.unseen(head).is_empty() {
            Standing::Current
        } else {
            Standing::Ahead
        }
    }

    /// Finds the snapshot before the first commit that the reader does not see. `ancestry` begins with the current
    /// snapshot, and ends where the catalog lists no parent.
    pub fn visible<'l>(&self, head: &Head, ancestry: impl Iterator<Item = Link<'l>>) -> Visible {
        let (mut visible, mut next) = (head.snapshot, head.snapshot);
        for Link { id, parent, stamp } in ancestry {
            if Some(id) == self.pointer.snapshot {
                break;
            }
            if let Some((writer, stamp)) = stamp.filter(|(writer, _)| self.tracks(writer)) {
                let known = self.pointer.known.of(writer);
                if stamp.number == known.number && stamp.joint != known.joint {
                    // Another server has published a commit in place of the pointer's.
                    return Visible::Recorded;
                } else if stamp.number <= known.number {
                    return Visible::Snapshot(visible);
                } else if !self.sees(writer, &stamp) {
                    visible = parent;
                }
            }
            next = parent;
        }
        if next == self.pointer.snapshot {
            return if visible == next && next.is_some() { Visible::Recorded } else { Visible::Snapshot(visible) };
        }
        let is_unbroken = |(found, known): &(Stamp, Stamp)| (1..=known.number).contains(&found.unbroken_since);
        if self.unseen(head).iter().all(is_unbroken) { Visible::Recorded } else { Visible::Unknown }
    }

    /// Returns a pointer that accepts the table as the catalog has it.
    pub fn accept(&self, head: &Head) -> Pointer {
        let tracked = head.stamps.0.iter().filter(|(writer, _)| self.tracks(writer));
        let known = Stamps(tracked.map(|(writer, stamp)| (writer.clone(), *stamp)).collect());
        Pointer { known, pending: None, snapshot: head.snapshot, sequence: head.sequence, ..self.pointer.clone() }
    }
}

/// What a transaction does to one table.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Change {
    /// The snapshot and the sequence number on which the change was built, and the resulting ones.
    pub base: Option<i64>,
    pub base_sequence: i64,
    pub snapshot: Option<i64>,
    pub sequence: i64,
    /// It changes existing rows or the table's definition.
    pub is_exclusive: bool,
    pub alters_schema: bool,
    pub drains: bool,
    pub takes_over: bool,
}

/// Why a transaction cannot commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    /// The database and the catalog do not match.
    Diverged(Standing),
    /// Another writer has committed first.
    Moved,
    /// Another server has a joint commit in progress.
    Reserved(Tag),
}

/// Whether PostgreSQL's commit record decides a transaction. Otherwise its publication does. Several tables count as
/// joint, because not every catalog commits them atomically.
pub fn is_joint(changes_postgres: bool, tables: usize) -> bool {
    changes_postgres || tables > 1
}

/// Whether a commit may remove or replace a tag. Its server has no other commit to the table in progress or pending.
pub fn is_void(tag: &Tag, plan: &Plan, takes_over: bool) -> bool {
    let has_left = plan.node != 0 && tag.node != 0 && !plan.peers.contains(&tag.node);
    takes_over || has_left || plan.server.is_or_succeeds(tag.origin)
}

/// Decides whether a transaction may commit, and returns the pointer to record. `id` is random.
pub fn check(pointer: &Pointer, head: &Head, plan: &Plan, change: &Change, id: u64) -> Result<Pointer, Refusal> {
    let reader = Reader::latest(pointer, &plan.server);
    let standing = reader.standing(head);
    if standing != Standing::Current {
        return Err(Refusal::Diverged(standing));
    }
    // A commit to any branch takes the sequence number that a new snapshot was given.
    if head.snapshot != change.base || (change.snapshot != change.base && head.sequence > change.base_sequence) {
        return Err(Refusal::Moved);
    }
    if let Some(tag) = head.tag.filter(|tag| change.is_exclusive && !is_void(tag, plan, change.takes_over)) {
        return Err(Refusal::Reserved(tag));
    }
    // A copy writes under its own name, so that it does not lock the original out. A drain must do so, because both
    // databases may hold the same undrained rows.
    let last = head.stamps.of(&pointer.writer);
    let writer = if change.drains || change.takes_over {
        pointer.root().to_owned()
    } else if last.number == 0 || plan.server.is_or_succeeds(last.origin) {
        pointer.writer.clone()
    } else {
        reader.fork_name()
    };
    let (previous, known) = (head.stamps.of(&writer), pointer.known.of(&writer));
    let number = previous.number.max(known.number) + 1;
    let is_unbroken = previous == known
        && previous.unbroken_since > 0
        && previous.snapshot == head.snapshot.unwrap_or(0)
        && !change.takes_over;
    let is_joint_change = plan.is_joint && (change.snapshot != change.base || change.alters_schema);
    let stamp = Stamp {
        number,
        joint: if plan.is_joint { id } else { known.joint },
        origin: plan.server.origin,
        xid: plan.xid,
        drained: if change.drains { number } else { previous.drained },
        altered: if change.alters_schema { number } else { previous.altered },
        unbroken_since: if is_unbroken { previous.unbroken_since } else { number },
        snapshot: change.snapshot.unwrap_or(0),
        joint_change: if is_joint_change { id } else { known.joint_change },
    };
    let mut next = Pointer { snapshot: change.snapshot, sequence: change.sequence, ..reader.accept(head) };
    next.known.0.insert(writer.clone(), stamp);
    let (is_exclusive, is_synchronous) = (change.is_exclusive, plan.is_synchronous);
    let moved_by = if change.snapshot == change.base { pointer.moved_by.min(number) } else { number };
    let pending = Pending { previous, snapshot: head.snapshot, sequence: head.sequence, is_exclusive, is_synchronous };
    Ok(Pointer { writer, moved_by, pending: plan.is_joint.then_some(pending), ..next })
}

/// The next step in publishing a joint commit that PostgreSQL has recorded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    Done,
    Send,
    Rebase,
    /// Another server has reserved the table, so the commit stays pending.
    Wait(Tag),
    /// The catalog is in a state to which the commit does not apply.
    Diverged,
}

pub fn publication(pointer: &Pointer, server: &Server, head: &Head) -> Step {
    let joint = pointer.stamp().joint;
    let Some(pending) = pointer.pending.filter(|_| head.stamps.of(&pointer.writer).joint != joint) else {
        return Step::Done;
    };
    if Reader::latest(pointer, server).standing(head) != Standing::Pending {
        return Step::Diverged;
    }
    match head.tag {
        Some(tag) if pending.is_exclusive && tag.joint != joint && !server.is_or_succeeds(tag.origin) => {
            Step::Wait(tag)
        }
        _ if (head.snapshot, head.sequence) == (pending.snapshot, pending.sequence) => Step::Send,
        _ => Step::Rebase,
    }
}
