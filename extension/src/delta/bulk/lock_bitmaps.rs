//! Finds the bit in `coldfront.bulk_lock` that locks a row. [`super::row_locks`] describes the protocol.

use std::{
    hash::{DefaultHasher, Hash, Hasher},
    sync::atomic::{AtomicU64, Ordering::SeqCst},
};

use pgrx::{PGRXSharedMemory, PgAtomic, pg_guard, pg_sys};

use crate::pg::own_relations;

/// A bitmap of this size is never TOASTed, so it occupies the last bytes of its tuple.
pub(super) const BITMAP_BYTES: usize = 1024;
pub(super) const BITMAP_ROWS: u64 = BITMAP_BYTES as u64 * 8;
const COUNTERS: usize = 251;

/// The number of row locks that have been requested. Deltas may share a counter.
struct Requests([AtomicU64; COUNTERS]);

// SAFETY: the struct is plain data without pointers into process-local memory.
unsafe impl PGRXSharedMemory for Requests {}

// SAFETY: no other shared memory object has this name.
static REQUESTS: PgAtomic<Requests> = unsafe { PgAtomic::new(c"coldfront row lock requests") };

/// Requests the shared memory. Runs once, when the library is loaded.
#[allow(unexpected_cfgs, reason = "the macro tests for PostgreSQL versions that this crate does not support")]
pub fn init() {
    pgrx::pg_shmem_init!(REQUESTS = Requests([const { AtomicU64::new(0) }; COUNTERS]));
}

pub(super) fn requests(delta: pg_sys::Oid) -> &'static AtomicU64 {
    &REQUESTS.get().0[delta.to_u32() as usize % COUNTERS]
}

/// Returns the key of the bitmap that covers a position, or of the lock on a whole file.
pub(super) fn key(delta: pg_sys::Oid, file: &str, position: Option<i64>) -> pg_sys::Datum {
    let mut hasher = DefaultHasher::new();
    (delta, file, position.map(|position| position as u64 / BITMAP_ROWS)).hash(&mut hasher);
    hasher.finish().into()
}

/// Returns the table, which is missing until the extension has been updated from release 0.2.0.
pub(super) fn lock_table() -> Option<pg_sys::Oid> {
    Some(own_relations::oid("coldfront", "bulk_lock")).filter(|oid| *oid != 0).map(Into::into)
}

/// Returns the byte and the mask of a row's bit.
///
/// # Safety
/// `tuple` has a bitmap, and its buffer is pinned.
pub(super) unsafe fn bit(tuple: &pg_sys::HeapTupleData, row: u64) -> (*mut u8, u8) {
    let offset = tuple.t_len as usize - BITMAP_BYTES + (row % BITMAP_ROWS / 8) as usize;
    // SAFETY: the offset is less than the tuple's length.
    (unsafe { tuple.t_data.cast::<u8>().add(offset) }, 1 << (row % 8))
}

/// Returns the other transaction that has locked a row, if any. The caller holds the row's `FileLock`.
pub fn holder(delta: pg_sys::Oid, file: &str, position: i64) -> Option<pg_sys::TransactionId> {
    // Either a bulk write notices this increment, or it has set its bit before the search below.
    requests(delta).fetch_add(1, SeqCst);
    let (table, index) = (lock_table()?, own_relations::oid("coldfront", "bulk_lock_key").into());
    // SAFETY: a zeroed snapshot with its type set is what InitDirtySnapshot creates. A scan pins its current tuple.
    unsafe {
        let relation = pg_sys::table_open(table, pg_sys::AccessShareLock as i32);
        let found = [None, Some(position)].into_iter().find_map(|part| {
            let mut dirty: pg_sys::SnapshotData = std::mem::zeroed();
            dirty.snapshot_type = pg_sys::SnapshotType::SNAPSHOT_DIRTY;
            let (mut wanted, is_equal) = (std::mem::zeroed(), pg_sys::BTEqualStrategyNumber as u16);
            pg_sys::ScanKeyInit(&raw mut wanted, 1, is_equal, pg_sys::F_INT8EQ.into(), key(delta, file, part));
            let scan = pg_sys::systable_beginscan(relation, index, true, &raw mut dirty, 1, &raw mut wanted);
            let is_locked = std::iter::from_fn(|| pg_sys::systable_getnext(scan).as_ref()).any(|tuple| {
                let bit = (tuple.t_len as usize > BITMAP_BYTES).then(|| bit(tuple, position as u64));
                bit.is_none_or(|(byte, mask)| byte.read_volatile() & mask != 0)
            });
            pg_sys::systable_endscan(scan);
            Some(dirty.xmin).filter(|xid| is_locked && *xid != pg_sys::InvalidTransactionId)
        });
        pg_sys::table_close(relation, pg_sys::AccessShareLock as i32);
        found
    }
}
