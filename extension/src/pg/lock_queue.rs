//! Takes the locks of background work without stalling the application.
//!
//! Everyone who arrives after a waiting request queues behind it, so a request behind one idle transaction stops a table.
//! [`acquire`] therefore first waits for the current holders without a request, as CREATE INDEX CONCURRENTLY does. It asks
//! for the lock only after holders that ended quickly, and withdraws the request unless it is granted as quickly.
//!
//! Longer transactions that overlap without a break would starve the work, so "quickly" grows with its [`Delay`]. Even then
//! a longer request is made only after two generations of holders have ended in time, which an idle transaction prevents. One
//! that becomes idle just then can cost one such wait.

use std::{
    fmt,
    time::{Duration, Instant},
};

use coldfront_core::lock_backoff;
use pgrx::pg_sys::{self, LOCKTAG, VirtualTransactionId};

use super::{compat, config, interrupts, io, lock_delays::Delay, subxact};

/// The holder of a later lock may be waiting for an earlier one, and would fail after `deadlock_timeout`.
const LATER_LOCK_TIME: Duration = Duration::from_millis(400);
const POLL_INTERVAL_MS: i64 = 10;

/// The locks that an operation needs together.
pub struct Request<'a> {
    pub tags: &'a [LOCKTAG],
    /// The locks that the operation takes itself while it holds these. Their holders are waited for too.
    pub later: &'a [LOCKTAG],
    pub mode: u32,
    /// How long other sessions may have to queue, unless the work is starving.
    pub queue_time: Duration,
    /// Takes one lock, and returns whether it did. It may wait only if its second argument is true.
    pub take: &'a dyn Fn(&LOCKTAG, bool) -> bool,
    /// Whether the next attempt may join the queue at all.
    pub may_queue: &'a dyn Fn() -> bool,
}

/// The reason why `lock_timeout` has passed.
pub enum Blocker {
    Process(i32),
    PreparedTransaction,
    Traffic,
}

impl fmt::Display for Blocker {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Process(pid) => write!(out, "the transaction of process {pid} has used it for too long"),
            Self::PreparedTransaction => write!(out, "a prepared transaction uses it (pg_prepared_xacts)"),
            Self::Traffic => write!(out, "it is continuously in use"),
        }
    }
}

/// Takes all locks of a request, and keeps trying for the session's `lock_timeout`. Starving work may exceed that.
pub fn acquire(request: &Request) -> Result<(), Blocker> {
    let mut delay = Delay::take(key(request));
    if let [only] = request.tags
        && holders(request.later, request.mode).is_empty()
        && (request.take)(only, false)
    {
        return Ok(());
    }
    keep_trying(request, &mut delay).inspect_err(|_| delay.save())
}

/// Makes one attempt to `take` a lock whose holders may be waiting for this transaction, without causing a deadlock.
///
/// It joins the queue only if all current holders end within `queue_time`, which one that waits for this transaction cannot.
/// A later holder checks for a deadlock only after the request has been withdrawn.
pub fn try_after_holders(tag: LOCKTAG, mode: u32, queue_time: Duration, take: impl FnOnce()) -> bool {
    // SAFETY: only the backend's single thread accesses this variable.
    let time = queue_time.min(Duration::from_millis(unsafe { pg_sys::DeadlockTimeout }.unsigned_abs().into()) / 4);
    let (end, holders) = (Instant::now() + time, holders(&[tag], mode));
    poll(end, || holders.iter().all(|holder| has_ended(*holder, false)))
        && Instant::now() < end
        && subxact::attempt(|| until(Instant::now() + time, take)).is_some()
}

/// Identifies a request, whatever the order of its locks is.
fn key(request: &Request) -> u64 {
    let hash = |tag: &LOCKTAG| {
        let fields = [tag.locktag_field1, tag.locktag_field2, tag.locktag_field3, request.mode];
        io::hash(fields.map(u32::to_le_bytes).as_flattened())
    };
    request.tags.iter().map(hash).fold(0, u64::wrapping_add)
}

fn keep_trying(request: &Request, delay: &mut Delay) -> Result<(), Blocker> {
    let deadline = config::lock_timeout().map(|limit| Instant::now() + limit);
    let mut has_seen_traffic = false;
    loop {
        let began = Instant::now();
        let round = delay.backoff.round(began, request.queue_time);
        let ended = outlast_holders(request, delay, deadline, began + round.earned);
        delay.backoff.note_wait(delay.blocker.map_or(began, |(_, since)| since), Instant::now());
        ended?;
        let queue_time = round.queue_time(began.elapsed());
        let is_second_generation = std::mem::replace(&mut has_seen_traffic, queue_time.is_some());
        if let Some(time) = queue_time {
            let is_extended = time > request.queue_time;
            if is_extended && !is_second_generation {
                continue;
            }
            let Err(queued) = attempt(request, time) else { return Ok(()) };
            delay.backoff.note_failure(queued, is_extended, Instant::now());
        }
        if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
            return Err(Blocker::Traffic);
        }
    }
}

/// Waits for the current holders until `deadline`, or until `overtime` if the last blocker has turned out to end.
fn outlast_holders(
    request: &Request,
    delay: &mut Delay,
    deadline: Option<Instant>,
    overtime: Instant,
) -> Result<(), Blocker> {
    let former = delay.blocker.take().filter(|(blocker, _)| !has_ended(*blocker, false));
    for holder in holders(&[request.tags, request.later].concat(), request.mode) {
        // Polling cannot give a deadlock error to a holder that waits for an earlier lock of this transaction.
        if !(wait_for(holder, deadline) || (former.is_none() && poll(overtime, || has_ended(holder, false)))) {
            delay.blocker = former.or(Some((holder, Instant::now())));
            return Err(compat::process_of(holder).map_or(Blocker::PreparedTransaction, Blocker::Process));
        }
    }
    Ok(())
}

fn holders(tags: &[LOCKTAG], mode: u32) -> Vec<VirtualTransactionId> {
    // SAFETY: the tag is initialized, and the result has `count` entries. Only the startup process gets a static array.
    let of = |tag: &LOCKTAG| unsafe {
        let mut count = 0;
        let found = pg_sys::GetLockConflicts(tag, mode as i32, &raw mut count);
        let holders = std::slice::from_raw_parts(found, count as usize).to_vec();
        pg_sys::pfree(found.cast());
        holders
    };
    tags.iter().flat_map(of).collect()
}

fn has_ended(holder: VirtualTransactionId, waits: bool) -> bool {
    // SAFETY: the ID comes from the lock manager, and its transaction may have ended since.
    unsafe { pg_sys::VirtualXactLock(holder, waits) }
}

fn wait_for(holder: VirtualTransactionId, deadline: Option<Instant>) -> bool {
    has_ended(holder, false)
        || match deadline {
            Some(deadline) => subxact::attempt(|| until(deadline, || has_ended(holder, true))).is_some(),
            None => has_ended(holder, true),
        }
}

/// Takes all locks, or none and returns how long it has queued. Other sessions then get as much time as they have lost.
fn attempt(request: &Request, time: Duration) -> Result<(), Duration> {
    let (waits, began) = ((request.may_queue)(), Instant::now());
    let end = began + time;
    let take_all = || {
        let limit = |at| if at == 0 { end } else { end.min(Instant::now() + LATER_LOCK_TIME) };
        if !request.tags.iter().enumerate().all(|(at, tag)| until(limit(at), || (request.take)(tag, waits))) {
            pgrx::error!("a lock is not available");
        }
    };
    subxact::attempt(take_all).ok_or_else(|| {
        let queued = began.elapsed();
        poll(Instant::now() + lock_backoff::pause_after(queued), || false);
        queued
    })
}

/// Returns whether a condition has come true before `end`.
fn poll(end: Instant, is_met: impl Fn() -> bool) -> bool {
    while !is_met() {
        if Instant::now() >= end {
            return false;
        }
        interrupts::wait_latch(POLL_INTERVAL_MS);
        interrupts::serve();
    }
    true
}

fn until<T>(end: Instant, wait: impl FnOnce() -> T) -> T {
    // Zero would disable the timeout.
    config::with_lock_timeout(end.saturating_duration_since(Instant::now()).max(Duration::from_millis(1)), wait)
}
