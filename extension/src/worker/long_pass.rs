//! Lets the maintenance of other tables go on beside an archive pass that has overstayed its turn.
//!
//! A pass pauses after a minute, but only between its steps. The build of an index or a VACUUM cannot be divided, and takes
//! hours on a large table. The worker of such a pass *steps aside*: the launcher goes on with its rounds as if that worker had
//! ended, and their archivers skip the table, which is locked. One worker at a time may do so.

use std::{
    sync::atomic::{AtomicI32, Ordering::SeqCst},
    time::Duration,
};

use pgrx::{PgAtomic, pg_guard, pg_sys};

use crate::{gucs::maintenance::naptime, pg::locks};

/// A worker steps aside after this time, or after this many rounds if those are short.
const TIME_MAX: Duration = Duration::from_secs(90);
const ROUNDS_MAX: u32 = 30;
/// The key of the lock that the worker holds from then on.
const LOCK: i64 = i64::from_be_bytes(*b"cf_aside");

/// The process ID of that worker.
// SAFETY: no other shared memory object has this name.
static ASIDE: PgAtomic<AtomicI32> = unsafe { PgAtomic::new(c"coldfront long pass") };

/// Requests the shared memory. Runs once, when the library is loaded.
#[allow(unexpected_cfgs, reason = "the macro tests for PostgreSQL versions that this crate does not support")]
pub fn init() {
    pgrx::pg_shmem_init!(ASIDE);
}

pub fn has_stepped_aside(pid: i32) -> bool {
    ASIDE.get().load(SeqCst) == pid
}

/// Steps aside if the archiver of this worker has run for too long.
pub fn step_aside_if_late(elapsed: Duration) {
    unsafe extern "C-unwind" fn withdraw(_code: i32, _argument: pg_sys::Datum) {
        ASIDE.get().store(0, SeqCst);
    }
    let pid = std::process::id().cast_signed();
    if elapsed > TIME_MAX.min(naptime() * ROUNDS_MAX) && !has_stepped_aside(pid) && locks::try_session(LOCK) {
        // SAFETY: the callback cannot fail, and runs before the process releases its locks.
        unsafe { pg_sys::before_shmem_exit(Some(withdraw), pg_sys::Datum::null()) };
        ASIDE.get().store(pid, SeqCst);
    }
}
