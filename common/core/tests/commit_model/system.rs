//! The servers and their steps. Each decision is taken by `rules`; the order of the steps follows
//! `extension/src/txn/{commit,publication}.rs` and `engine/src/publish/`.

use coldfront_core::commit::rules::{self, Change, Reader, Step};
use coldfront_core::commit::{Head, Origin, Plan, Pointer, Running, Server, Standing, Tag};

use crate::catalog::{Catalog, Request, Reservation, Rows};

/// How many times each event may still happen.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Budget {
    pub transactions: u8,
    pub old_readers: u8,
    pub crashes: u8,
    /// Requests that are delayed or duplicated.
    pub late_requests: u8,
    pub foreign_commits: u8,
    pub branch_commits: u8,
    pub expiries: u8,
    pub promotions: u8,
}

/// A deliberate change to the protocol, which the checker must detect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Flaw {
    CatalogFirst,
    NoTag,
    TagWithoutOwner,
    NoWaitForStandby,
    NoSecondInspection,
    OnlyMainIsCompared,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Setup {
    pub servers: u64,
    pub is_synchronous: bool,
    pub works: &'static [Work],
    pub flaw: Option<Flaw>,
    pub budget: Budget,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Work {
    Append,
    /// All updates change the same row.
    Update,
    AlterSchema,
    SetProperty,
}

impl Work {
    pub fn changes_rows(self) -> bool {
        matches!(self, Self::Append | Self::Update)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Transaction {
    pub xid: u64,
    pub node: usize,
    pub work: Work,
    pub changes_heap: bool,
    pub base: Rows,
    pub is_acknowledged: bool,
}

/// The committed state of a database.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Database {
    pub committed: Vec<u64>,
    /// The columns of `coldfront.lake_state`.
    pub pointer: Pointer,
    pub recorded: Option<Rows>,
    pub rows_changed_by: u64,
}

/// The next step of the process that holds the lock on the table's commits.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Phase {
    Idle,
    Reserve(Database, Request),
    /// Publishes a lone commit.
    Decide(Database, Request),
    Commit(Database, Option<Request>),
    /// Waits for the standby, publishes a joint commit and returns to the client.
    Finish(Option<Request>),
    Recover(Request),
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Node {
    pub server: Server,
    pub database: Database,
    /// Only a server that can still fail over has a standby.
    pub standby: Option<Database>,
    pub phase: Phase,
    pub inspects_tag: bool,
}

/// What a statement knows from its PostgreSQL snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct OldReader {
    pub database: Database,
    pub running: Running,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct State {
    pub setup: Setup,
    pub catalog: Catalog,
    pub nodes: Vec<Node>,
    pub transactions: Vec<Transaction>,
    pub in_flight: Vec<Request>,
    pub old_reader: Option<OldReader>,
    /// The transactions that an asynchronous standby lacked when it was promoted.
    pub forfeited: Vec<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Network {
    Prompt,
    /// The sender times out, and the request arrives later or never.
    Delayed,
    Duplicated,
}

/// Actions without a node concern the first one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Begin {
        node: usize,
        work: Work,
        changes_heap: bool,
    },
    /// Begins a joint transaction, between whose statement and check another program commits to a branch.
    BeginAcrossBranchCommit(Work),
    Continue(usize, Network),
    Crash(usize),
    Replicate,
    Promote,
    TakeSnapshot,
    Deliver(usize),
    Lose(usize),
    ForeignCommit,
    BranchCommit,
    Expire {
        kept: usize,
    },
}

/// Returns the origin of a server's standby, which will be on the next timeline.
pub fn successor(origin: Origin) -> Origin {
    Origin(origin.0 + (1 << 24))
}

fn spend(count: &mut u8) -> Option<()> {
    count.checked_sub(1).map(|left| *count = left)
}

impl State {
    pub fn new(setup: Setup, has_rows: bool) -> Self {
        let node = |number: u64| {
            let database = Database { pointer: Pointer::new(number.to_string()), ..Database::default() };
            let standby = (number == 1 && setup.budget.promotions > 0).then(|| database.clone());
            let server = Server { origin: Origin(number << 40), ..Server::default() };
            Node { server, database, standby, phase: Phase::Idle, inspects_tag: false }
        };
        let mut catalog = Catalog::default();
        if has_rows {
            catalog.commit_foreign();
        }
        let (transactions, in_flight, old_reader, forfeited) = Default::default();
        Self {
            setup,
            catalog,
            nodes: (1..=setup.servers).map(node).collect(),
            transactions,
            in_flight,
            old_reader,
            forfeited,
        }
    }

    pub fn actions(&self, actions: &mut Vec<Action>) {
        let budget = self.setup.budget;
        let mut offer = |is_possible: bool, action| actions.extend(is_possible.then_some(action));
        for (node, Node { phase, .. }) in self.nodes.iter().enumerate() {
            for &work in self.setup.works {
                for changes_heap in [false, true] {
                    offer(*phase == Phase::Idle && budget.transactions > 0, Action::Begin { node, work, changes_heap });
                }
            }
            offer(true, Action::Continue(node, Network::Prompt));
            let sends = !matches!(phase, Phase::Idle | Phase::Commit(..) | Phase::Finish(None));
            for network in [Network::Delayed, Network::Duplicated] {
                offer(sends && budget.late_requests > 0, Action::Continue(node, network));
            }
            offer(*phase != Phase::Idle && budget.crashes > 0, Action::Crash(node));
        }
        for index in 0..self.in_flight.len() {
            offer(true, Action::Deliver(index));
            offer(true, Action::Lose(index));
        }
        for kept in 1..self.catalog.snapshots.len() {
            offer(budget.expiries > 0, Action::Expire { kept });
        }
        offer(budget.promotions > 0, Action::Replicate);
        offer(budget.promotions > 0, Action::Promote);
        offer(budget.old_readers > 0, Action::TakeSnapshot);
        offer(budget.foreign_commits > 0, Action::ForeignCommit);
        offer(budget.branch_commits > 0, Action::BranchCommit);
        for &work in self.setup.works {
            let can_begin = self.nodes[0].phase == Phase::Idle && budget.transactions > 0;
            offer(can_begin && budget.branch_commits > 0, Action::BeginAcrossBranchCommit(work));
        }
    }

    /// Returns the state after an action, or `None` if the action is refused or has nothing to do.
    pub fn after(&self, action: Action) -> Option<Self> {
        let mut next = self.clone();
        let budget = &mut next.setup.budget;
        match action {
            Action::Begin { node, work, changes_heap } => next.begin(node, work, changes_heap, false)?,
            Action::BeginAcrossBranchCommit(work) => {
                spend(&mut budget.branch_commits)?;
                next.begin(0, work, true, true)?;
                next.catalog.commit_to_branch();
            }
            Action::BranchCommit => {
                spend(&mut budget.branch_commits)?;
                next.catalog.commit_to_branch();
            }
            Action::Continue(node, network) => next.nodes[node].phase = next.step(node, network)?,
            Action::Crash(node) => {
                // The old reader survives, as it does if only the engine or one session fails.
                spend(&mut budget.crashes)?;
                next.nodes[node].phase = next.fail(node);
            }
            Action::Replicate => *next.nodes[0].standby.as_mut()? = self.nodes[0].database.clone(),
            Action::Promote => next.promote()?,
            Action::TakeSnapshot => {
                spend(&mut budget.old_readers)?;
                next.old_reader = Some(self.snapshot(0));
            }
            Action::Deliver(index) => {
                let request = next.in_flight.remove(index);
                next.send(&request, Network::Prompt);
            }
            Action::Lose(index) => drop(next.in_flight.remove(index)),
            Action::ForeignCommit => {
                spend(&mut budget.foreign_commits)?;
                next.catalog.commit_foreign();
            }
            Action::Expire { kept } => {
                spend(&mut budget.expiries)?;
                next.catalog.expire(kept);
            }
        }
        (next != *self).then_some(next)
    }

    pub fn snapshot(&self, node: usize) -> OldReader {
        let earlier = match &self.nodes[node].phase {
            Phase::Reserve(next, _) | Phase::Decide(next, _) | Phase::Commit(next, _) => vec![next.pointer.stamp().xid],
            _ => Vec::new(),
        };
        let running = Running { from: Some(self.transactions.len() as u64 + 1), earlier };
        OldReader { database: self.nodes[node].database.clone(), running }
    }

    fn has(&self, flaw: Flaw) -> bool {
        self.setup.flaw == Some(flaw)
    }

    /// Runs a transaction up to its check. No write lock orders the servers, since a paused holder can lose that lock.
    fn begin(&mut self, node: usize, work: Work, changes_heap: bool, meets_branch: bool) -> Option<()> {
        spend(&mut self.setup.budget.transactions)?;
        let (xid, base) = (self.transactions.len() as u64 + 1, self.catalog.rows());
        self.transactions.push(Transaction {
            xid,
            node,
            work,
            changes_heap,
            base: base.clone(),
            is_acknowledged: false,
        });
        let (Node { server, database, .. }, head) = (&self.nodes[node], &self.catalog.head);
        let is_exclusive = matches!(work, Work::Update | Work::AlterSchema);
        if work == Work::Update && head.snapshot.is_none() {
            return None;
        }
        let is_joint = rules::is_joint(changes_heap, 1) && !self.has(Flaw::CatalogFirst);
        let peers = (1..=self.setup.servers).collect();
        let plan = Plan { server: server.clone(), xid, is_joint, node: node as u64 + 1, peers, ..Plan::default() };
        let built = self.build(xid);
        let checked = Head { sequence: head.sequence + i64::from(meets_branch), ..head.clone() };
        let change = Change {
            base: head.snapshot,
            base_sequence: if self.has(Flaw::OnlyMainIsCompared) { checked.sequence } else { head.sequence },
            snapshot: built.as_ref().map(|(id, _)| *id).or(head.snapshot),
            sequence: head.sequence + i64::from(built.is_some()),
            is_exclusive,
            alters_schema: work == Work::AlterSchema,
            ..Change::default()
        };
        let pointer = rules::check(&database.pointer, &checked, &plan, &change, xid).ok()?;
        let void = self.catalog.reservation.filter(|(_, tag)| rules::is_void(tag, &plan, false));
        let request = self.request(&pointer, is_exclusive, void);
        let next = Database {
            committed: [&database.committed[..], &[xid]].concat(),
            pointer,
            recorded: Some(built.map_or(base, |(_, rows)| rows)),
            rows_changed_by: if work.changes_rows() { xid } else { database.rows_changed_by },
        };
        self.nodes[node].phase = match (is_joint, is_exclusive && head.snapshot.is_some() && !self.has(Flaw::NoTag)) {
            (false, _) => Phase::Decide(next, request),
            (true, true) => Phase::Reserve(next, request),
            (true, false) => Phase::Commit(next, Some(request)),
        };
        Some(())
    }

    /// Builds or rebases a transaction's snapshot.
    fn build(&self, xid: u64) -> Option<(i64, Rows)> {
        self.work(xid).changes_rows().then(|| (self.catalog.new_id(xid), [self.catalog.rows(), vec![xid]].concat()))
    }

    fn work(&self, xid: u64) -> Work {
        self.transactions[xid as usize - 1].work
    }

    /// Mirrors `Publication::request`.
    fn request(&self, pointer: &Pointer, is_exclusive: bool, ended: Reservation) -> Request {
        let xid = pointer.stamp().xid;
        Request {
            required_schema: Some(self.catalog.schema),
            new_schema: (self.work(xid) == Work::AlterSchema).then_some(xid),
            required_main: Some(self.catalog.head.snapshot),
            required_tag: (is_exclusive || ended.is_some()).then_some(ended),
            snapshot: self.build(xid),
            stamp: Some((pointer.writer.clone(), pointer.stamp())),
            new_tag: ended.map(|_| None),
        }
    }

    /// Returns whether the sender learns that the request was applied.
    fn send(&mut self, request: &Request, network: Network) -> bool {
        if network != Network::Prompt {
            self.setup.budget.late_requests -= 1;
            self.in_flight.push(request.clone());
        }
        network != Network::Delayed && self.catalog.apply(request, !self.has(Flaw::TagWithoutOwner))
    }

    fn step(&mut self, node: usize, network: Network) -> Option<Phase> {
        Some(match self.nodes[node].phase.clone() {
            Phase::Idle => self.recover(node)?.map_or(Phase::Idle, Phase::Recover),
            Phase::Reserve(next, request) => {
                let stamp = next.pointer.stamp();
                let tag = Tag { joint: stamp.joint, origin: stamp.origin, node: node as u64 + 1 };
                let new_tag = Some(Some((request.required_main??, tag)));
                match self.send(&Request { snapshot: None, stamp: None, new_schema: None, new_tag, ..request }, network)
                {
                    true => {
                        Phase::Commit(next, Some(Request { required_tag: new_tag, new_tag: Some(None), ..request }))
                    }
                    false => self.fail(node),
                }
            }
            Phase::Decide(next, request) if self.send(&request, network) => Phase::Commit(next, None),
            Phase::Decide(..) => Phase::Idle,
            Phase::Commit(next, request) => {
                self.nodes[node].database = next;
                Phase::Finish(request)
            }
            Phase::Finish(request) => {
                self.is_replicated(node).then_some(())?;
                let xid = self.nodes[node].database.pointer.stamp().xid;
                self.transactions[xid as usize - 1].is_acknowledged = true;
                if request.is_none_or(|request| self.send(&request, network)) { Phase::Idle } else { self.fail(node) }
            }
            Phase::Recover(request) => {
                self.send(&request, network);
                Phase::Idle
            }
        })
    }

    fn fail(&mut self, node: usize) -> Phase {
        self.nodes[node].inspects_tag = true;
        Phase::Idle
    }

    fn is_replicated(&self, node: usize) -> bool {
        let Node { database, standby, .. } = &self.nodes[node];
        !self.setup.is_synchronous || standby.as_ref().is_none_or(|standby| standby.committed == database.committed)
    }

    /// Loads the table as the worker or the next writer does, and returns the request that is due, if any.
    fn recover(&mut self, node: usize) -> Option<Option<Request>> {
        let Node { server, database: Database { pointer, .. }, inspects_tag, .. } = &self.nodes[node];
        let Catalog { head, reservation, .. } = &self.catalog;
        match rules::publication(pointer, server, head) {
            Step::Done => {}
            Step::Wait(_) | Step::Diverged => return None,
            step @ (Step::Send | Step::Rebase) => {
                (self.is_replicated(node) || self.has(Flaw::NoWaitForStandby)).then_some(())?;
                let is_exclusive = pointer.pending?.is_exclusive;
                let ended = reservation.filter(|(_, tag)| is_exclusive || tag.joint == pointer.stamp().joint);
                let mut request = self.request(pointer, is_exclusive, ended);
                if step == Step::Send && request.snapshot.is_some() {
                    request.snapshot = pointer.snapshot.zip(self.nodes[node].database.recorded.clone());
                }
                return Some(Some(request));
            }
        }
        if *inspects_tag && head.tag.is_some_and(|tag| server.is_or_succeeds(tag.origin)) {
            return Some(Some(Request { required_tag: Some(*reservation), new_tag: Some(None), ..Request::default() }));
        }
        let is_rebased =
            self.catalog.lacks(pointer.snapshot) && Reader::latest(pointer, server).standing(head) == Standing::Current;
        // The inspection is repeated after a time that no request outlives.
        self.nodes[node].inspects_tag &= !self.in_flight.is_empty() && !self.has(Flaw::NoSecondInspection);
        let database = &mut self.nodes[node].database;
        if database.pointer.pending.take().is_some() && is_rebased {
            (database.pointer.snapshot, database.recorded) = (head.snapshot, Some(self.catalog.rows()));
        }
        Some(None)
    }

    fn promote(&mut self) -> Option<()> {
        spend(&mut self.setup.budget.promotions)?;
        let node = &mut self.nodes[0];
        let lost = std::mem::replace(&mut node.database, node.standby.take()?);
        if !self.setup.is_synchronous {
            self.forfeited.extend(&lost.committed[node.database.committed.len()..]);
        }
        node.standby = (self.setup.budget.promotions > 0).then(|| node.database.clone());
        node.server.predecessors.push(node.server.origin);
        node.server.origin = successor(node.server.origin);
        self.nodes[0].phase = self.fail(0);
        self.old_reader = None;
        Some(())
    }
}
