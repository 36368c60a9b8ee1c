//! Shared-memory state of the deltas: how much was written since the last drain, and whether a COMMIT is waiting for
//! the next one. It is reset at server start, and determines only when to drain, never what. It also holds
//! each delta's [backlog](super::backlog).
//!
//! The drain worker visits only the deltas that are listed here as written. Whenever that list may be incomplete, as it is
//! after a start or an overflow, the worker *sweeps* the database, which means that it visits all tables.
//!
//! These functions cannot fail, and may be called after the transaction has ended.

use std::time::Duration;

use coldfront_core::backlog::Backlog;
use pgrx::{PGRXSharedMemory, PgLwLock, pg_sys};

use super::drain_failures::DrainFailures;
use crate::{
    engine::transaction::{Amount, Drain},
    pg::{
        handles::Snapshot,
        process,
        xact::{self, now},
    },
};

/// Maximum number of deltas tracked at a time, across all databases.
const DELTAS_MAX: usize = 512;
/// The interval of the sweeps that find rows which were written in an unforeseen way.
const SWEEP_INTERVAL_US: i64 = 300_000_000;
/// Changing this many data files takes a drain about as long as moving the default of `coldfront.drain_rows`.
const FILES_PER_THRESHOLD: u64 = 16;
/// Stands for the database in place of a delta. It is "written" if a commit to a REST catalog may await its confirmation.
pub const DATABASE: pg_sys::Oid = pg_sys::InvalidOid;

static STATE: PgLwLock<SharedState> =
    // SAFETY: no other shared memory object has this name.
    unsafe { PgLwLock::new(c"coldfront gathered") };

#[derive(Clone, Copy)]
struct SharedState {
    /// The greatest transaction ID that has called [`note_packing`].
    last_packer: i64,
    /// The number of calls of [`count_restore`].
    restores: u64,
    /// Sequence number of the latest drain request or commit.
    last: u64,
    /// Address of the drain launcher's latch in shared memory.
    launcher: usize,
    /// When the launcher last began a periodic round.
    round_at: i64,
    used: usize,
    deltas: [Delta; DELTAS_MAX],
}

// SAFETY: the struct is plain data without pointers into process-local memory.
unsafe impl PGRXSharedMemory for SharedState {}

#[derive(Clone, Copy, Default)]
struct Delta {
    database: u32,
    relation: u32,
    amount: Amount,
    /// Sequence number of the latest write, or zero if a worker has found the delta empty since.
    written: u64,
    /// Commit time of the oldest undrained row, or zero if there is none.
    since: i64,
    backlog: Backlog,
    /// A transaction has been prepared with changes, so any COMMIT PREPARED may add to the backlog.
    has_prepared: bool,
    /// Sequence numbers of the latest request that was made, fulfilled and abandoned, respectively.
    wanted: u64,
    drained: u64,
    abandoned: u64,
    /// The latest commit for which a token needs a mark in the lake, and the latest one that a mark covers.
    promised: u64,
    marked: u64,
    /// As in the last [`Drain`]. Updates wait for a drain, so one that changes many files must be rare.
    changed_files: u64,
    drains: i64,
    drain_us: i64,
    /// A statement has used a summary of the lake that may be out of date.
    needs_summary: bool,
    /// In the entry without a relation, the sequence number of an unfulfilled [`request_recovery`].
    recovery: u64,
    /// When to repeat the recovery, or zero.
    recheck_at: i64,
    /// In that entry too, the sequence number of an unfulfilled [`request_sweep`], and the time of the last sweep.
    sweep: u64,
    swept_at: i64,
    /// When [`take_summary_round`] last returned true, or was first called.
    summarized_at: i64,
    /// In the entry without a relation, the start of a round, and the small backlogs that it has drained.
    small_drains: (i64, usize),
    /// The engine has been given metrics of the database's deltas.
    has_metrics: bool,
    failing: DrainFailures,
}

/// The status of a drain request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wait {
    Pending,
    Fulfilled,
    /// The drain failed and is expected to keep failing.
    Abandoned,
}

/// Counters of a delta since the server started.
#[derive(Debug, Clone, Copy, Default)]
pub struct Counters {
    /// Commit time of the oldest undrained row, as a `TimestampTz`.
    pub since: Option<i64>,
    pub drains: i64,
    pub drain_us: i64,
}

impl Delta {
    fn is_urgent(&self) -> bool {
        self.has_waiters() || self.amount.is_much(self.threshold_factor()) || self.recovery > 0
    }

    fn threshold_factor(&self) -> u64 {
        self.changed_files.div_ceil(FILES_PER_THRESHOLD).max(1)
    }

    fn has_waiters(&self) -> bool {
        self.wanted > self.drained.max(self.abandoned)
    }

    /// Orders entries by the work that their loss causes.
    fn worth(&self) -> (bool, bool, bool) {
        (self.database != 0 && self.relation == 0, self.written > 0 || self.needs_summary, self.database != 0)
    }
}

impl SharedState {
    fn find(&mut self, relation: u32) -> Option<&mut Delta> {
        let database = database();
        self.deltas[..self.used].iter_mut().find(|delta| (delta.database, delta.relation) == (database, relation))
    }

    /// Finds a delta's entry or allocates one. Returns `None` if all entries belong to deltas that need an urgent
    /// drain.
    fn find_or_insert(&mut self, relation: u32) -> Option<&mut Delta> {
        let database = database();
        let known = |delta: &Delta| (delta.database, delta.relation) == (database, relation);
        let at = match self.deltas[..self.used].iter().position(known) {
            Some(at) => return Some(&mut self.deltas[at]),
            None if self.used < DELTAS_MAX => {
                self.used += 1;
                self.used - 1
            }
            None => {
                (0..DELTAS_MAX).filter(|at| !self.deltas[*at].is_urgent()).min_by_key(|at| self.deltas[*at].worth())?
            }
        };
        let evicted = std::mem::replace(&mut self.deltas[at], Delta { database, relation, ..Delta::default() });
        if evicted.written > 0 {
            self.request_sweep(evicted.database);
        }
        if relation == 0 {
            self.request_sweep(database);
        }
        Some(&mut self.deltas[at])
    }

    /// Like [`Self::find_or_insert`], and makes sure that the next worker visits the delta.
    fn written(&mut self, relation: u32) -> Option<&mut Delta> {
        self.last += 1;
        let ordinal = self.last;
        match self.find_or_insert(relation) {
            Some(delta) => delta.written = ordinal,
            None => self.request_sweep(database()),
        }
        self.find(relation)
    }

    /// A database without an entry is swept anyway.
    fn request_sweep(&mut self, database: u32) {
        self.last += 1;
        if let Some(entry) = self.deltas.iter_mut().find(|entry| (entry.database, entry.relation) == (database, 0)) {
            (entry.sweep, entry.written) = (self.last, self.last);
        }
    }
}

/// Requests the shared memory. Runs once, when the library is loaded.
#[allow(unexpected_cfgs, reason = "the macro tests for PostgreSQL versions that this crate does not support")]
pub fn init() {
    pgrx::pg_shmem_init!(
        STATE = SharedState {
            last_packer: 0,
            restores: 0,
            last: 0,
            launcher: 0,
            round_at: 0,
            used: 0,
            deltas: [Delta::default(); DELTAS_MAX]
        }
    );
}

/// Records that this transaction gives rows new TIDs in a heap part.
pub fn note_packing() {
    let (id, mut state) = (crate::pg::xact::current_id(), STATE.exclusive());
    state.last_packer = state.last_packer.max(id);
}

/// Whether a snapshot may still see rows at the TIDs from which they have been moved.
pub fn may_miss_packing(snapshot: Snapshot<'_>) -> bool {
    let last = STATE.share().last_packer;
    // The last packing may lie billions of transactions back, so all 64 bits have to be compared.
    last != 0 && last >= xact::widened(snapshot.xmin())
}

/// Records that a batch of cold rows has entered the indexes of a hot tier. Call this before the batch commits.
pub fn count_restore() {
    STATE.exclusive().restores += 1;
}

pub fn restores() -> u64 {
    STATE.share().restores
}

fn database() -> u32 {
    process::database().to_u32()
}

/// Counts rows that a transaction has committed. Returns a sequence number that every later drain covers.
pub fn committed(written: &[(pg_sys::Oid, Amount)]) -> u64 {
    let mut state = STATE.exclusive();
    state.last += 1;
    let mut is_urgent = false;
    for (relation, amount) in written {
        if let Some(delta) = state.written(relation.to_u32()) {
            if delta.since == 0 {
                delta.since = now();
            }
            delta.amount.add(*amount);
            is_urgent |= delta.is_urgent();
        }
    }
    let (ordinal, launcher) = (state.last, state.launcher);
    drop(state);
    if is_urgent {
        wake(launcher);
    }
    ordinal
}

pub fn backlog(relation: pg_sys::Oid) -> Backlog {
    STATE.exclusive().find(relation.to_u32()).map(|delta| delta.backlog).unwrap_or_default()
}

pub fn update_backlog(relation: pg_sys::Oid, update: impl Fn(&mut Backlog)) {
    STATE.exclusive().find_or_insert(relation.to_u32()).into_iter().for_each(|delta| update(&mut delta.backlog));
}

/// Makes the next worker visit a delta that a prepared transaction has written.
pub fn note_prepared(relation: pg_sys::Oid) {
    STATE.exclusive().written(relation.to_u32()).into_iter().for_each(|delta| delta.has_prepared = true);
}

/// Records a COMMIT PREPARED, whose session does not know the tables that it changes.
pub fn committed_prepared() {
    let mut state = STATE.exclusive();
    let here = state.deltas.iter_mut().filter(|delta| delta.database == database() && delta.has_prepared);
    here.for_each(|delta| delta.backlog.commit(xact::unix_micros(now())));
}

/// Makes the next worker visit a delta.
pub fn note_written(relation: pg_sys::Oid) {
    STATE.exclusive().written(relation.to_u32());
}

/// Returns the deltas of this database that may have rows.
pub fn written_here() -> Vec<pg_sys::Oid> {
    let state = STATE.share();
    let here = state.deltas[..state.used].iter().filter(|delta| delta.database == database() && delta.relation != 0);
    here.filter(|delta| delta.written > 0).map(|delta| delta.relation.into()).collect()
}

pub fn may_have_pending_commits() -> bool {
    STATE.exclusive().find(0).is_none_or(|entry| entry.written > 0)
}

/// Records that a visit which began at [`next_ordinal`] `began` has found nothing to do.
pub fn note_idle(relation: pg_sys::Oid, began: u64) {
    if let Some(delta) = STATE.exclusive().find(relation.to_u32()).filter(|delta| delta.written <= began) {
        delta.written = 0;
        delta.backlog.drain(xact::unix_micros(now()), false);
    }
}

/// Makes the next worker visit all tables of this database.
pub fn request_sweep() {
    STATE.exclusive().request_sweep(database());
}

pub fn is_sweep_due() -> bool {
    let mut state = STATE.exclusive();
    let Some(entry) = state.find_or_insert(0) else { return true };
    if entry.sweep == 0 && (0..SWEEP_INTERVAL_US).contains(&(now() - entry.swept_at)) {
        return false;
    }
    state.request_sweep(database());
    true
}

/// Records a sweep that began at [`next_ordinal`] `began`, and has listed every delta that is not empty.
pub fn end_sweep(began: u64) {
    if let Some(entry) = STATE.exclusive().find(0).filter(|entry| entry.sweep <= began) {
        (entry.sweep, entry.swept_at) = (0, now());
    }
}

/// Returns a sequence number that stands for all commits so far.
pub fn next_ordinal() -> u64 {
    let mut state = STATE.exclusive();
    state.last += 1;
    state.last
}

/// Whether the lake has a drain that began after the commit with this sequence number.
pub fn is_drained(relation: pg_sys::Oid, ordinal: u64) -> bool {
    STATE.exclusive().find(relation.to_u32()).is_some_and(|delta| delta.marked >= ordinal)
}

/// Makes the next drain commit its mark even if it finds no rows, as happens if they are deleted first.
pub fn promise_mark(relation: pg_sys::Oid, ordinal: u64) {
    if let Some(delta) = STATE.exclusive().written(relation.to_u32()) {
        delta.promised = delta.promised.max(ordinal);
    }
}

pub fn owes_mark(relation: pg_sys::Oid) -> bool {
    STATE.exclusive().find(relation.to_u32()).is_some_and(|delta| delta.promised > delta.marked)
}

/// Requests a drain of all rows committed so far. Returns the sequence number to pass to [`request_status`], or `None`
/// if no entry is free.
pub fn request_drain(relation: pg_sys::Oid) -> Option<u64> {
    let mut state = STATE.exclusive();
    state.last += 1;
    let (wanted, launcher) = (state.last, state.launcher);
    state.written(relation.to_u32())?.wanted = wanted;
    drop(state);
    wake(launcher);
    Some(wanted)
}

pub fn request_status(relation: pg_sys::Oid, wanted: u64) -> Wait {
    match STATE.exclusive().find(relation.to_u32()) {
        Some(delta) if delta.drained < wanted && delta.abandoned >= wanted => Wait::Abandoned,
        Some(delta) if delta.drained < wanted => Wait::Pending,
        _ => Wait::Fulfilled,
    }
}

/// Whether any COMMIT in this database is waiting for a drain.
pub fn has_waiters() -> bool {
    let state = STATE.share();
    state.deltas[..state.used].iter().any(|delta| delta.database == database() && delta.has_waiters())
}

/// Deltas of this database that should be drained now.
pub fn urgent_here() -> Vec<pg_sys::Oid> {
    let state = STATE.share();
    let urgent = state.deltas[..state.used].iter().filter(|delta| delta.database == database() && delta.is_urgent());
    urgent.map(|delta| delta.relation.into()).collect()
}

pub fn note_round() {
    STATE.exclusive().round_at = now();
}

/// Whether a delta is costly to drain, and neither its size nor a periodic round calls for that. A worker that has started
/// for another table then leaves it alone.
pub fn can_wait(relation: pg_sys::Oid) -> bool {
    let mut state = STATE.exclusive();
    let this_round = state.round_at + 1..=now();
    let is_costly = |delta: &&mut Delta| delta.threshold_factor() > 1;
    state.find(relation.to_u32()).filter(is_costly).is_some_and(|it| !it.is_urgent() && this_round.contains(&it.since))
}

/// Returns the commit time of the oldest row of a small backlog. The result is `None` if the delta needs a drain now, or if
/// nobody knows how long it has waited.
pub fn small_backlog_since(relation: pg_sys::Oid) -> Option<i64> {
    let mut state = STATE.exclusive();
    let delta = state.find(relation.to_u32())?;
    (delta.since != 0 && !delta.is_urgent() && delta.promised <= delta.marked).then_some(delta.since)
}

/// Adds to the number of small backlogs that this database has drained in the current round, and returns the sum.
pub fn count_small_drains(added: usize) -> usize {
    let mut state = STATE.exclusive();
    let round = state.round_at;
    let Some(entry) = state.find_or_insert(0) else { return 0 };
    let (counted_round, count) = entry.small_drains;
    entry.small_drains = (round, added + if counted_round == round { count } else { 0 });
    entry.small_drains.1
}

pub fn note_metrics() {
    STATE.exclusive().find_or_insert(0).into_iter().for_each(|entry| entry.has_metrics = true);
}

/// Whether a relation of this database has been written, drained or reported since the server started.
pub fn is_used_here() -> bool {
    let state = STATE.share();
    let is_used = |delta: &Delta| delta.relation != 0 || delta.has_metrics;
    state.deltas[..state.used].iter().any(|delta| delta.database == database() && is_used(delta))
}

/// Captures a delta's state at the start of a drain. Call this before reading its rows.
pub fn begin(relation: pg_sys::Oid) -> Drain {
    let mut state = STATE.exclusive();
    let (amount, wanted) = (state.find(relation.to_u32()).map(|delta| delta.amount).unwrap_or_default(), state.last);
    let (subxact, relation) = (xact::current_subxact(), relation.to_u32());
    Drain {
        subxact,
        has_moved: false,
        changed_files: 0,
        relation,
        at: now(),
        amount,
        wanted,
        own_writes: Amount::default(),
    }
}

/// Records that a drain has committed.
pub fn end(begun: &Drain) {
    let mut state = STATE.exclusive();
    let Some(delta) = state.find_or_insert(begun.relation) else { return };
    delta.drained = delta.drained.max(begun.wanted);
    delta.amount.rows = delta.amount.rows.saturating_sub(begun.amount.rows);
    delta.amount.bytes = delta.amount.bytes.saturating_sub(begun.amount.bytes);
    delta.since = if delta.amount.rows == 0 { 0 } else { begun.at };
    delta.failing = DrainFailures::default();
    delta.backlog.drain(xact::unix_micros(begun.at), begun.has_moved);
    if begun.has_moved {
        delta.marked = delta.marked.max(begun.wanted);
        delta.changed_files = begun.changed_files;
        delta.drains += 1;
        delta.drain_us += now() - begun.at;
    }
}

/// Records that a drain has failed, and returns whether to log it. After a transient error, waiting sessions keep
/// waiting for a grace period.
pub fn fail(begun: &Drain, cause: &str, is_transient: bool) -> bool {
    let mut state = STATE.exclusive();
    let Some(delta) = state.find_or_insert(begun.relation) else { return true };
    let should_log = delta.failing.add(now(), cause);
    if !is_transient || delta.failing.is_persistent(now()) {
        delta.abandoned = delta.abandoned.max(begun.wanted);
    }
    should_log
}

/// Returns the failures since the last successful drain.
pub fn failing(relation: pg_sys::Oid) -> Option<DrainFailures> {
    STATE.exclusive().find(relation.to_u32()).map(|delta| delta.failing).filter(|failing| failing.drains > 0)
}

/// Makes the next drain worker refresh the summary of a delta's table.
pub fn request_summary(relation: pg_sys::Oid) {
    STATE.exclusive().find_or_insert(relation.to_u32()).into_iter().for_each(|delta| delta.needs_summary = true);
}

/// Returns true once in each interval, but not in the first one after a start.
pub fn take_summary_round(interval: Duration) -> bool {
    let mut state = STATE.exclusive();
    let Some(entry) = state.find(0).filter(|entry| now() - entry.summarized_at >= interval.as_micros() as i64) else {
        return false;
    };
    std::mem::replace(&mut entry.summarized_at, now()) != 0
}

/// Returns and clears the requests of [`request_summary`] in this database.
pub fn take_summary_requests() -> Vec<pg_sys::Oid> {
    let mut state = STATE.exclusive();
    let here = state.deltas.iter_mut().filter(|delta| delta.database == database());
    here.filter_map(|delta| std::mem::take(&mut delta.needs_summary).then(|| delta.relation.into())).collect()
}

/// Makes a worker complete this database's commits to a REST catalog, and retry until it succeeds.
pub fn request_recovery() {
    let mut state = STATE.exclusive();
    state.last += 1;
    let (request, launcher) = (state.last, state.launcher);
    if let Some(entry) = state.find_or_insert(0) {
        entry.recovery = request;
    }
    drop(state);
    wake(launcher);
}

pub fn recovery_request() -> Option<u64> {
    STATE.exclusive().find(0).map(|entry| entry.recovery).filter(|request| *request > 0)
}

/// Makes [`take_recheck`] return true once, after a delay.
pub fn schedule_recheck(delay: Duration) {
    if let Some(entry) = STATE.exclusive().find_or_insert(0) {
        entry.recheck_at = now() + delay.as_micros() as i64;
    }
}

pub fn take_recheck() -> bool {
    let mut state = STATE.exclusive();
    state
        .find(0)
        .filter(|entry| entry.recheck_at <= now())
        .is_some_and(|entry| std::mem::take(&mut entry.recheck_at) > 0)
}

/// Clears a request, unless another one has been made since.
pub fn end_recovery(request: u64) {
    if let Some(entry) = STATE.exclusive().find(0).filter(|entry| entry.recovery == request) {
        entry.recovery = 0;
    }
}

/// Returns the number of rows that were written since the last drain, if this server has performed one since it started.
pub fn rows_since_drain(relation: pg_sys::Oid) -> Option<u64> {
    STATE.exclusive().find(relation.to_u32()).filter(|delta| delta.drains > 0).map(|delta| delta.amount.rows)
}

pub fn counters(relation: pg_sys::Oid) -> Counters {
    STATE.exclusive().find(relation.to_u32()).map_or_else(Counters::default, |delta| Counters {
        since: (delta.since != 0).then_some(delta.since),
        drains: delta.drains,
        drain_us: delta.drain_us,
    })
}

/// Registers the current process as the drain launcher.
pub fn register_launcher() {
    // SAFETY: `MyLatch` is set at process start, and points into shared memory for a process that has a `PGPROC`.
    STATE.exclusive().launcher = unsafe { pg_sys::MyLatch } as usize;
}

/// Databases with a delta that should be drained now.
pub fn urgent() -> Vec<pg_sys::Oid> {
    let state = STATE.share();
    let mut found: Vec<u32> =
        state.deltas[..state.used].iter().filter(|delta| delta.is_urgent()).map(|delta| delta.database).collect();
    found.sort_unstable();
    found.dedup();
    found.into_iter().map(Into::into).collect()
}

/// Forgets the deltas of all but these databases.
pub fn retain_databases(databases: &[pg_sys::Oid]) {
    let mut state = STATE.exclusive();
    let used = state.used;
    for delta in state.deltas[..used].iter_mut().filter(|delta| !databases.contains(&delta.database.into())) {
        *delta = Delta::default();
    }
}

pub fn wake_launcher() {
    let launcher = STATE.share().launcher;
    wake(launcher);
}

fn wake(launcher: usize) {
    if launcher != 0 {
        // SAFETY: a latch in shared memory never moves. If another process owns it by now, that process only wakes
        // spuriously.
        unsafe { pg_sys::SetLatch(launcher as *mut pg_sys::Latch) };
    }
}
