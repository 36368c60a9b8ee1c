//! Lets `coldfront.check()` see for how long the next round of a job has been due.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use pgrx::{PGRXSharedMemory, PgAtomic};

use super::{
    jobs::{self, Job},
    restarts::JOB_COUNT,
};
use crate::pg::deadline::record::now_ms;

/// For each job, the last time at which it began a round or had none to do, or zero.
#[derive(Default)]
struct Times([AtomicU64; JOB_COUNT]);

// SAFETY: the struct is plain data without pointers into process-local memory.
unsafe impl PGRXSharedMemory for Times {}

// SAFETY: no other shared memory object has this name.
static ON_TIME_AT: PgAtomic<Times> = unsafe { PgAtomic::new(c"coldfront rounds") };

/// Requests the shared memory. Runs once, when the library is loaded.
#[allow(unexpected_cfgs, reason = "the macro tests for PostgreSQL versions that this crate does not support")]
pub fn init() {
    pgrx::pg_shmem_init!(ON_TIME_AT);
}

pub(super) fn note_on_time(job: &Job) {
    ON_TIME_AT.get().0[job.number()].store(now_ms(), SeqCst);
}

/// Returns the jobs on which tables depend, each with the milliseconds since it was last on time.
pub fn delays() -> impl Iterator<Item = (&'static str, u64)> {
    [&jobs::MAINTENANCE, &jobs::STATISTICS].into_iter().filter_map(|job| {
        let at = ON_TIME_AT.get().0[job.number()].load(SeqCst);
        (at != 0).then(|| (job.name, now_ms().saturating_sub(at)))
    })
}
