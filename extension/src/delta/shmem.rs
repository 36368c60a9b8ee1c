//! What all processes know of the deltas: how much has gathered since the last drain, and who waits for the next one. It lives
//! in shared memory, begins anew with the server, and decides only when to drain, never what.
//!
//! Everything here may be called where PostgreSQL's transaction has ended, and cannot fail.

use std::time::Duration;

use pgrx::{PGRXSharedMemory, PgLwLock, pg_guard, pg_sys};

use super::drain_failures::Failing;
use crate::{
    engine::transaction::{Amount, Drain},
    pg::xact,
};

/// Deltas that are known at a time, of all databases.
const DELTAS_MAX: usize = 512;
const PATIENCE: Duration = Duration::from_millis(500);
const PATIENCE_MAX: Duration = Duration::from_secs(30);

static GATHERED: PgLwLock<Gathered> =
    // SAFETY: nothing else has this name.
    unsafe { PgLwLock::new(c"coldfront gathered") };

#[derive(Clone, Copy)]
struct Gathered {
    /// Number of the last wait.
    last: u64,
    /// Latch of the process that starts drains, in shared memory.
    launcher: usize,
    used: usize,
    deltas: [Delta; DELTAS_MAX],
}

// SAFETY: plain numbers.
unsafe impl PGRXSharedMemory for Gathered {}

#[derive(Clone, Copy, Default)]
struct Delta {
    database: u32,
    relation: u32,
    amount: Amount,
    /// When the first of it was committed; zero for nothing.
    since: i64,
    /// The last wait that somebody began, the last one that a drain has fulfilled, and the last one that ended without.
    wanted: u64,
    drained: u64,
    given_up: u64,
    drains: i64,
    drain_us: i64,
    /// How old the oldest row was when a drain last waited longer than usual for writers.
    pressed: i64,
    /// The lake was found to have no drain that this database does not know of.
    is_level: bool,
    failing: Failing,
}

/// What became of a wait for the lake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wait {
    Open,
    Fulfilled,
    /// The drain failed, and will go on doing so.
    GivenUp,
}

/// Counters of a delta since the server started.
#[derive(Debug, Clone, Copy, Default)]
pub struct Counters {
    /// When the oldest waiting row was committed, in PostgreSQL's microseconds.
    pub since: Option<i64>,
    pub drains: i64,
    pub drain_us: i64,
}

impl Delta {
    fn is_urgent(&self) -> bool {
        self.is_wanted() || self.amount.is_much()
    }

    fn is_wanted(&self) -> bool {
        self.wanted > self.drained.max(self.given_up)
    }
}

impl Gathered {
    fn find(&mut self, relation: u32) -> Option<&mut Delta> {
        let database = database();
        self.deltas[..self.used].iter_mut().find(|delta| (delta.database, delta.relation) == (database, relation))
    }

    /// The same, with a place for a delta that has none. None if all are taken by deltas for which somebody waits.
    fn place(&mut self, relation: u32) -> Option<&mut Delta> {
        let database = database();
        let known = |delta: &Delta| (delta.database, delta.relation) == (database, relation);
        let at = match self.deltas[..self.used].iter().position(known) {
            Some(at) => return Some(&mut self.deltas[at]),
            None if self.used < DELTAS_MAX => {
                self.used += 1;
                self.used - 1
            }
            None => self.deltas.iter().position(|delta| !delta.is_urgent())?,
        };
        self.deltas[at] = Delta { database, relation, ..Delta::default() };
        Some(&mut self.deltas[at])
    }
}

/// Asks for the memory. Runs once, at load.
#[allow(unexpected_cfgs, reason = "the macro asks for versions of PostgreSQL that this is not built for")]
pub fn init() {
    pgrx::pg_shmem_init!(GATHERED = Gathered { last: 0, launcher: 0, used: 0, deltas: [Delta::default(); DELTAS_MAX] });
}

fn database() -> u32 {
    // SAFETY: a plain read of process-local state.
    unsafe { pg_sys::MyDatabaseId }.to_u32()
}

fn now() -> i64 {
    // SAFETY: reads the clock.
    unsafe { pg_sys::GetCurrentTimestamp() }
}

pub fn server_start() -> i64 {
    // SAFETY: a plain read.
    unsafe { pg_sys::PgStartTime }
}

/// Counts rows that a transaction has committed.
pub fn committed(written: &[(pg_sys::Oid, Amount)]) {
    let mut gathered = GATHERED.exclusive();
    let mut is_urgent = false;
    for (relation, amount) in written {
        if let Some(delta) = gathered.place(relation.to_u32()) {
            if delta.since == 0 {
                delta.since = now();
            }
            delta.amount.add(*amount);
            is_urgent |= delta.is_urgent();
        }
    }
    let launcher = gathered.launcher;
    drop(gathered);
    if is_urgent {
        wake(launcher);
    }
}

/// Wants a delta drained of all that is committed by now; returns what to ask [`wait`] about. None if there is no place
/// left to note that.
pub fn want(relation: pg_sys::Oid) -> Option<u64> {
    let mut gathered = GATHERED.exclusive();
    gathered.last += 1;
    let (wanted, launcher) = (gathered.last, gathered.launcher);
    gathered.place(relation.to_u32())?.wanted = wanted;
    drop(gathered);
    wake(launcher);
    Some(wanted)
}

pub fn wait(relation: pg_sys::Oid, wanted: u64) -> Wait {
    match GATHERED.exclusive().find(relation.to_u32()) {
        Some(delta) if delta.drained < wanted && delta.given_up >= wanted => Wait::GivenUp,
        Some(delta) if delta.drained < wanted => Wait::Open,
        _ => Wait::Fulfilled,
    }
}

/// Whether somebody waits for a delta of this database.
pub fn is_wanted() -> bool {
    let gathered = GATHERED.share();
    gathered.deltas[..gathered.used].iter().any(|delta| delta.database == database() && delta.is_wanted())
}

/// Deltas of this database that should be drained now.
pub fn urgent_here() -> Vec<pg_sys::Oid> {
    let gathered = GATHERED.share();
    let urgent =
        gathered.deltas[..gathered.used].iter().filter(|delta| delta.database == database() && delta.is_urgent());
    urgent.map(|delta| delta.relation.into()).collect()
}

/// Whether a relation of this database has been written or drained since the server started.
pub fn is_used_here() -> bool {
    let gathered = GATHERED.share();
    gathered.deltas[..gathered.used].iter().any(|delta| delta.database == database())
}

/// Notes how a drain begins, before it looks for rows.
pub fn begin(relation: pg_sys::Oid) -> Drain {
    let delta = GATHERED.exclusive().find(relation.to_u32()).copied().unwrap_or_default();
    let (subxact, relation) = (xact::current_subxact(), relation.to_u32());
    Drain { subxact, has_moved: false, relation, at: now(), amount: delta.amount, wanted: delta.wanted }
}

/// The drain has committed.
pub fn end(begun: &Drain) {
    let mut gathered = GATHERED.exclusive();
    let Some(delta) = gathered.place(begun.relation) else { return };
    delta.drained = delta.drained.max(begun.wanted);
    delta.amount.rows = delta.amount.rows.saturating_sub(begun.amount.rows);
    delta.amount.bytes = delta.amount.bytes.saturating_sub(begun.amount.bytes);
    delta.since = if delta.amount.rows == 0 { 0 } else { begun.at };
    delta.pressed = 0;
    delta.failing = Failing::default();
    if begun.has_moved {
        delta.drains += 1;
        delta.drain_us += now() - begun.at;
    }
}

/// The drain has failed. `is_passing` says that the next one may work with nobody's help, and so that those who wait for the lake
/// have some patience. Returns whether the log should have it.
pub fn fail(begun: &Drain, cause: &str, is_passing: bool) -> bool {
    let mut gathered = GATHERED.exclusive();
    let Some(delta) = gathered.place(begun.relation) else { return true };
    let is_news = delta.failing.add(now(), cause);
    if !is_passing || delta.failing.is_lasting(now()) {
        delta.given_up = delta.given_up.max(begun.wanted);
    }
    is_news
}

/// Drains that have failed since the last one that worked.
pub fn failing(relation: pg_sys::Oid) -> Option<Failing> {
    GATHERED.exclusive().find(relation.to_u32()).map(|delta| delta.failing).filter(|failing| failing.drains > 0)
}

/// How long a drain may wait for open writers, who have others wait behind it. Where they leave no gap, it waits for a tenth of
/// the oldest row's age, each time that this has doubled.
pub fn patience(relation: pg_sys::Oid) -> Duration {
    let mut gathered = GATHERED.exclusive();
    let Some(delta) = gathered.find(relation.to_u32()).filter(|delta| delta.since != 0) else { return PATIENCE };
    let age = now() - delta.since;
    if age < 2 * delta.pressed {
        return PATIENCE;
    }
    delta.pressed = age;
    Duration::from_micros(age.unsigned_abs() / 10).clamp(PATIENCE, PATIENCE_MAX)
}

/// What [`set_level`] was told of a delta last, since the server started.
pub fn is_level(relation: pg_sys::Oid) -> bool {
    let (gathered, place) = (GATHERED.share(), (database(), relation.to_u32()));
    gathered.deltas[..gathered.used].iter().any(|delta| delta.is_level && (delta.database, delta.relation) == place)
}

pub fn set_level(relation: pg_sys::Oid, is_level: bool) {
    if let Some(delta) = GATHERED.exclusive().place(relation.to_u32()) {
        delta.is_level = is_level;
    }
}

pub fn counters(relation: pg_sys::Oid) -> Counters {
    GATHERED.exclusive().find(relation.to_u32()).map_or_else(Counters::default, |delta| Counters {
        since: (delta.since != 0).then_some(delta.since),
        drains: delta.drains,
        drain_us: delta.drain_us,
    })
}

/// The present process starts drains from now on.
pub fn launch_here() {
    // SAFETY: a plain read; the latch of a process with a place among PostgreSQL's is in shared memory.
    GATHERED.exclusive().launcher = unsafe { pg_sys::MyLatch } as usize;
}

/// Databases with a delta that should be drained now.
pub fn urgent() -> Vec<pg_sys::Oid> {
    let gathered = GATHERED.share();
    let mut found: Vec<u32> =
        gathered.deltas[..gathered.used].iter().filter(|delta| delta.is_urgent()).map(|delta| delta.database).collect();
    found.sort_unstable();
    found.dedup();
    found.into_iter().map(Into::into).collect()
}

/// Forgets the deltas of all but these databases.
pub fn keep(databases: &[pg_sys::Oid]) {
    let mut gathered = GATHERED.exclusive();
    let used = gathered.used;
    for delta in gathered.deltas[..used].iter_mut().filter(|delta| !databases.contains(&delta.database.into())) {
        *delta = Delta::default();
    }
}

fn wake(launcher: usize) {
    if launcher != 0 {
        // SAFETY: latches in shared memory stay where they are. Whoever has it by now looks around once for nothing.
        unsafe { pg_sys::SetLatch(launcher as *mut pg_sys::Latch) };
    }
}
