//! Shares between sessions what the engine's last replies have shown about indexes and caches.
//!
//! The planner needs that for its costs, but must not ask the engine, on which statements on hot rows do not depend. An
//! observation that is lost, outdated or meant for another relation can only lead to a slower plan.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::Relaxed};

use coldfront_core::index::seek::CacheReport;
use pgrx::{PGRXSharedMemory, PgAtomic, pg_sys::Oid};

use crate::pg::{process, xact};

/// Bad news expires, because a plan that avoids an index would never learn that it has been built or cached since.
/// Within these bounds, an index is avoided for as long as it has lacked files already. Most builds take about a second.
const UNCOVERED_US: (i64, i64) = (500_000, 5_000_000);
const UNCACHED_US: i64 = 10_000_000;
const SLOTS: usize = 4093;

#[derive(Default)]
struct Slot {
    /// The database and the relation.
    owner: AtomicU64,
    /// For an index, when each variant first and last lacked files. The second is zero while it has all.
    uncovered_since: [AtomicI64; 2],
    uncovered_at: [AtomicI64; 2],
    /// For an index of stored keys, whether it has abridged most of them.
    is_abridged: AtomicBool,
    /// For a table, its last [`CacheReport`], and when that arrived.
    fitting_percent: AtomicI64,
    latency_us: AtomicI64,
    reported_at: AtomicI64,
}

struct Observations([Slot; SLOTS]);

// SAFETY: the struct is plain data without pointers into process-local memory.
unsafe impl PGRXSharedMemory for Observations {}

// SAFETY: no other shared memory object has this name.
static OBSERVATIONS: PgAtomic<Observations> = unsafe { PgAtomic::new(c"coldfront index observations") };

/// Requests the shared memory. Runs once, when the library is loaded.
#[allow(unexpected_cfgs, reason = "the macro tests for PostgreSQL versions that this crate does not support")]
pub fn init() {
    pgrx::pg_shmem_init!(OBSERVATIONS = Observations(std::array::from_fn(|_| Slot::default())));
}

fn slot_and_owner(relation: Oid) -> (&'static Slot, u64) {
    let owner = u64::from(process::database().to_u32()) << 32 | u64::from(relation.to_u32());
    (&OBSERVATIONS.get().0[owner as usize % SLOTS], owner)
}

fn find(relation: Oid) -> Option<&'static Slot> {
    let (slot, owner) = slot_and_owner(relation);
    (slot.owner.load(Relaxed) == owner).then_some(slot)
}

fn claim(relation: Oid) -> &'static Slot {
    let (slot, owner) = slot_and_owner(relation);
    slot.owner.store(owner, Relaxed);
    slot
}

pub fn note_coverage(index: Oid, variant: u8, is_complete: bool) {
    // Most lookups confirm what is known, and must not contend for the slot.
    let variant = usize::from(variant);
    if !is_complete || find(index).is_some_and(|slot| slot.uncovered_at[variant].load(Relaxed) != 0) {
        let (slot, now) = (claim(index), xact::now());
        if slot.uncovered_at[variant].swap(if is_complete { 0 } else { now }, Relaxed) == 0 {
            slot.uncovered_since[variant].store(now, Relaxed);
        }
    }
}

pub fn lacks_files(index: Oid, variant: u8) -> bool {
    find(index).is_some_and(|slot| {
        let [first, last] =
            [&slot.uncovered_since, &slot.uncovered_at].map(|it| it[usize::from(variant)].load(Relaxed));
        last != 0 && xact::now() < last + (last - first).clamp(UNCOVERED_US.0, UNCOVERED_US.1)
    })
}

pub fn note_abridged(index: Oid, is_now_abridged: bool) {
    if is_now_abridged != is_abridged(index) {
        claim(index).is_abridged.store(is_now_abridged, Relaxed);
    }
}

pub fn is_abridged(index: Oid) -> bool {
    find(index).is_some_and(|slot| slot.is_abridged.load(Relaxed))
}

/// One miss does not make the cache cold, nor one hit warm, so the latency is a moving average.
pub fn note_cache(table: Oid, report: CacheReport) {
    let (earlier, slot) = (cache(table).unwrap_or_default(), claim(table));
    slot.fitting_percent.store(report.fitting_percent.into(), Relaxed);
    slot.latency_us.store((3 * i64::from(earlier.latency_us) + i64::from(report.latency_us)) / 4, Relaxed);
    slot.reported_at.store(xact::now(), Relaxed);
}

pub fn cache(table: Oid) -> Option<CacheReport> {
    let slot = find(table)?;
    let is_recent = xact::now() < slot.reported_at.load(Relaxed) + UNCACHED_US;
    Some(CacheReport {
        fitting_percent: slot.fitting_percent.load(Relaxed) as u8,
        latency_us: if is_recent { slot.latency_us.load(Relaxed) as u32 } else { 0 },
    })
}
