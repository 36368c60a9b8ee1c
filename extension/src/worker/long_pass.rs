//! Lets the maintenance of other tables go on beside a worker that has overstayed its turn.
//!
//! A pass pauses after a minute, but only between its steps. The build of an index, a VACUUM or the batch of a rollup cannot
//! be divided, and can take hours. Its worker then *steps aside*: the launcher starts a replacement for the remaining stages of
//! that visit, and goes on with its rounds. Their workers skip the table or the rollup, which is locked. A worker steps aside
//! sooner if the time goes to an owner's functions, which then have [a place for long work](crate::pg::deadline::record).

use std::{
    sync::atomic::{AtomicI32, AtomicU64, Ordering::SeqCst},
    time::Duration,
};

use pgrx::{PGRXSharedMemory, PgAtomic, pg_sys, pg_sys::Oid};

use crate::{
    gucs::maintenance::naptime,
    pg::{
        deadline::{Share, record, watch},
        process,
    },
};

/// A worker steps aside after this time, or after this many rounds if those are short.
const TIME_MAX: Duration = Duration::from_secs(90);
const ROUNDS_MAX: u32 = 30;

/// The parts of the visit of a database, in their order.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub enum Stage {
    Rollups,
    Archiver,
    Compactor,
}

#[derive(Default)]
struct Aside {
    /// The process IDs of the workers that have stepped aside, each of which keeps a worker slot. An ID is negative until the
    /// launcher has noticed it.
    workers: [AtomicI32; 2],
    /// The process ID of the latest worker, while it refreshes rollups.
    refreshing: AtomicI32,
    /// The work of a replacement, as returned by [`handover`], or zero.
    handover: AtomicU64,
}

// SAFETY: the struct is plain data without pointers into process-local memory.
unsafe impl PGRXSharedMemory for Aside {}

// SAFETY: no other shared memory object has this name.
static ASIDE: PgAtomic<Aside> = unsafe { PgAtomic::new(c"coldfront long pass") };

/// Requests the shared memory. Runs once, when the library is loaded.
#[allow(unexpected_cfgs, reason = "the macro tests for PostgreSQL versions that this crate does not support")]
pub fn init() {
    pgrx::pg_shmem_init!(ASIDE);
}

fn own_pid() -> i32 {
    std::process::id().cast_signed()
}

fn aside() -> impl Iterator<Item = i32> {
    ASIDE.get().workers.iter().map(|slot| slot.load(SeqCst)).filter(|pid| *pid != 0)
}

/// Changes one entry of [`Aside::workers`], if there is such an entry.
fn replace(from: i32, to: i32) -> bool {
    ASIDE.get().workers.iter().any(|slot| slot.compare_exchange(from, to, SeqCst, SeqCst).is_ok())
}

fn handover(database: Oid, stage: Stage) -> u64 {
    u64::from(database.to_u32()) << 32 | stage as u64
}

fn is_late(elapsed: Duration) -> bool {
    elapsed > TIME_MAX.min(naptime() * ROUNDS_MAX)
}

/// Tells the launcher whether it must start a replacement instead of waiting for a worker. One that is refreshing a rollup cannot
/// step aside by itself. If it is merely late, it leaves the second slot to other work.
pub fn hands_over(pid: i32, database: Oid, elapsed: Duration) -> bool {
    let has_long_refresh = || {
        ASIDE.get().refreshing.load(SeqCst) == pid
            && (record::place_holders(Share::Maintenance).any(|holder| holder == pid)
                || (is_late(elapsed) && aside().count() == 0))
    };
    let next = if replace(-pid, pid) {
        Stage::Compactor
    } else if has_long_refresh() && replace(0, pid) {
        // The worker may have left its rollups meanwhile, or even ended.
        if ASIDE.get().refreshing.swap(0, SeqCst) != pid {
            replace(pid, 0);
            return false;
        }
        Stage::Archiver
    } else {
        return false;
    };
    ASIDE.get().handover.store(handover(database, next), SeqCst);
    true
}

/// Returns the stage with which this worker begins, and makes it free its slot when it exits.
pub fn begin() -> Stage {
    unsafe extern "C-unwind" fn withdraw(_code: i32, _argument: pg_sys::Datum) {
        end_refresh();
        _ = replace(-own_pid(), 0) || replace(own_pid(), 0);
    }
    // SAFETY: the callback cannot fail.
    unsafe { pg_sys::before_shmem_exit(Some(withdraw), pg_sys::Datum::null()) };
    let work = ASIDE.get().handover.swap(0, SeqCst);
    let is_left = |stage: &Stage| work == handover(process::database(), *stage);
    [Stage::Archiver, Stage::Compactor].into_iter().find(is_left).unwrap_or(Stage::Rollups)
}

/// Runs the refresh of rollups, during which the launcher can have this worker step aside.
pub fn while_refreshing<T>(refresh: impl FnOnce() -> T) -> T {
    ASIDE.get().refreshing.store(own_pid(), SeqCst);
    let outcome = refresh();
    end_refresh();
    outcome
}

fn end_refresh() {
    _ = ASIDE.get().refreshing.compare_exchange(own_pid(), 0, SeqCst, SeqCst);
}

/// Whether the remaining stages belong to a replacement. A worker that the launcher has not noticed yet returns to the round.
pub fn has_replacement() -> bool {
    !replace(-own_pid(), 0) && aside().any(|pid| pid == own_pid())
}

/// Steps aside if the archiver of this worker has run for too long. Only one worker is in the rounds, so a place for which no
/// worker has stepped aside belongs to its archiver.
pub fn step_aside_if_late(elapsed: Duration) {
    let has_place = elapsed > watch::timeout() && record::place_holders(Share::Maintenance).count() > aside().count();
    if (has_place || is_late(elapsed)) && !aside().any(|pid| pid.abs() == own_pid()) {
        replace(0, -own_pid());
    }
}
