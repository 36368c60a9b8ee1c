//! Takes the locks of background work without stalling the application.
//!
//! Everyone who arrives after a waiting request queues behind it, so a request behind one idle transaction stops a table.
//! [`acquire`] therefore first waits for the current holders without a request, as CREATE INDEX CONCURRENTLY does. It asks
//! for the lock only after holders that ended quickly, and withdraws the request unless it is granted as quickly.

use std::{
    fmt,
    time::{Duration, Instant},
};

use pgrx::pg_sys::{self, LOCKTAG, VirtualTransactionId};

use super::{compat, config, interrupts, subxact};

/// The holder of a later lock may be waiting for an earlier one, and would fail after `deadlock_timeout`.
const LATER_LOCK_TIME: Duration = Duration::from_millis(400);

/// The locks that an operation needs together.
pub struct Request<'a> {
    pub tags: &'a [LOCKTAG],
    pub mode: u32,
    /// How long other sessions may have to queue.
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

/// Takes all locks of a request, and keeps trying for the session's `lock_timeout`.
pub fn acquire(request: &Request) -> Result<(), Blocker> {
    if let [only] = request.tags
        && (request.take)(only, false)
    {
        return Ok(());
    }
    let deadline = config::lock_timeout().map(|limit| Instant::now() + limit);
    loop {
        let began = Instant::now();
        holders(request).into_iter().try_for_each(|holder| wait_for(holder, deadline))?;
        if began.elapsed() <= request.queue_time && attempt(request) {
            return Ok(());
        }
        if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
            return Err(Blocker::Traffic);
        }
    }
}

fn holders(request: &Request) -> Vec<VirtualTransactionId> {
    // SAFETY: the tag is initialized, and the result has `count` entries. Only the startup process gets a static array.
    let of = |tag: &LOCKTAG| unsafe {
        let mut count = 0;
        let found = pg_sys::GetLockConflicts(tag, request.mode as i32, &raw mut count);
        let holders = std::slice::from_raw_parts(found, count as usize).to_vec();
        pg_sys::pfree(found.cast());
        holders
    };
    request.tags.iter().flat_map(of).collect()
}

fn wait_for(holder: VirtualTransactionId, deadline: Option<Instant>) -> Result<(), Blocker> {
    // SAFETY: the ID comes from the lock manager, and its transaction may have ended since.
    let has_ended = |waits| unsafe { pg_sys::VirtualXactLock(holder, waits) };
    let has_ended = has_ended(false)
        || match deadline {
            Some(deadline) => subxact::attempt(|| until(deadline, || has_ended(true))).is_some(),
            None => has_ended(true),
        };
    let blocker = || compat::process_of(holder).map_or(Blocker::PreparedTransaction, Blocker::Process);
    has_ended.then_some(()).ok_or_else(blocker)
}

/// Takes all locks or none. After a failure, the sessions that had to queue get as much time as they have lost.
fn attempt(request: &Request) -> bool {
    let (waits, end) = ((request.may_queue)(), Instant::now() + request.queue_time);
    let take_all = || {
        let limit = |at| if at == 0 { end } else { end.min(Instant::now() + LATER_LOCK_TIME) };
        if !request.tags.iter().enumerate().all(|(at, tag)| until(limit(at), || (request.take)(tag, waits))) {
            pgrx::error!("a lock is not available");
        }
    };
    let is_taken = subxact::attempt(take_all).is_some();
    while !is_taken && Instant::now() < end + request.queue_time {
        interrupts::wait_latch(10);
        interrupts::serve();
    }
    is_taken
}

fn until<T>(end: Instant, wait: impl FnOnce() -> T) -> T {
    // Zero would disable the timeout.
    config::with_lock_timeout(end.saturating_duration_since(Instant::now()).max(Duration::from_millis(1)), wait)
}
