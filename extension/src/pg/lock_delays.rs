//! Remembers in shared memory for how long requests for locks have failed, because each attempt of background work may come
//! from a new process. Losing an entry only makes that work wait longer.

use std::time::{Duration, Instant};

use pgrx::{PGRXSharedMemory, PgLwLock, pg_guard, pg_sys};

const ENTRIES_MAX: usize = 256;
/// A request that has not been repeated for this long was given up.
const MEMORY: Duration = Duration::from_secs(15 * 60);

/// The history of a request. All processes share the monotonic clock.
#[derive(Clone, Copy)]
pub struct Delay {
    key: u64,
    saved_at: Instant,
    pub since: Instant,
    /// The transaction that has outlasted the latest wait, and when it first did.
    pub blocker: Option<(pg_sys::VirtualTransactionId, Instant)>,
    /// How long the latest attempt has queued in vain.
    pub queued: Duration,
    /// No attempt may exceed the usual limit before this time.
    pub rests_until: Instant,
}

struct Delays([Option<Delay>; ENTRIES_MAX]);

// SAFETY: the struct is plain data without pointers into process-local memory.
unsafe impl PGRXSharedMemory for Delays {}

// SAFETY: no other shared memory object has this name.
static DELAYS: PgLwLock<Delays> = unsafe { PgLwLock::new(c"coldfront lock delays") };

/// Requests the shared memory. Runs once, when the library is loaded.
#[allow(unexpected_cfgs, reason = "the macro tests for PostgreSQL versions that this crate does not support")]
pub fn init() {
    pgrx::pg_shmem_init!(DELAYS = Delays([None; ENTRIES_MAX]));
}

impl Delay {
    /// Removes the history of a request and returns it, or begins one.
    pub fn take(key: u64) -> Self {
        let known = DELAYS.exclusive().0.iter_mut().find_map(|entry| entry.take_if(|delay| delay.key == key));
        let now = Instant::now();
        let new = Self { key, saved_at: now, since: now, blocker: None, queued: Duration::ZERO, rests_until: now };
        known.filter(|delay| delay.saved_at.elapsed() < MEMORY).unwrap_or(new)
    }

    /// Keeps the history for the next attempt, if necessary in place of the oldest one.
    pub fn save(self) {
        if let Some(entry) = DELAYS.exclusive().0.iter_mut().min_by_key(|entry| entry.map(|delay| delay.saved_at)) {
            *entry = Some(Self { saved_at: Instant::now(), ..self });
        }
    }
}
