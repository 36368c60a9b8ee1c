//! Finds the bit in `coldfront.bulk_lock` that locks a row. [`super::row_locks`] describes the protocol.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    hash::{DefaultHasher, Hash, Hasher},
    sync::atomic::{AtomicU64, Ordering::SeqCst},
};

use pgrx::{PGRXSharedMemory, PgAtomic, pg_sys};

use crate::pg::{
    config,
    handles::{OpenRel, Snapshot, Tuple},
    own_relations,
    scans::{Key, KeyScan},
    xact,
};

/// A bitmap of this size is never TOASTed, so it occupies the last bytes of its tuple.
const BITMAP_BYTES: usize = 1024;
pub(super) const BITMAP_ROWS: u64 = BITMAP_BYTES as u64 * 8;
const COUNTERS: usize = 251;
const BITMAP_ATTRIBUTE: i16 = 2;
/// After a search has found a bulk write, this many rows are looked up in the bitmaps before the next one.
const ASSUMED_WRITER_ROWS: u32 = 16;

/// Another transaction whose bulk write has locked a row.
#[derive(Clone, Copy)]
pub struct Holder {
    pub xid: pg_sys::TransactionId,
    /// The lock is that of an UPDATE which keeps the row's keys, so it does not conflict with FOR KEY SHARE.
    pub keeps_key: bool,
}

impl Holder {
    pub fn conflicts_with(self, mode: pg_sys::LockTupleMode::Type) -> bool {
        !self.keeps_key || mode != pg_sys::LockTupleMode::LockTupleKeyShare
    }
}

/// The counters of a delta, which it may share with others.
struct Counters {
    /// The number of row locks that have been requested.
    requests: AtomicU64,
    /// The number of bulk writes that have locked [`ANY_FILE`]. They count themselves before they lock any row.
    writers: AtomicU64,
    /// The number of those whose transactions have not ended.
    open_writers: AtomicU64,
}

impl Counters {
    const fn new() -> Self {
        Self { requests: AtomicU64::new(0), writers: AtomicU64::new(0), open_writers: AtomicU64::new(0) }
    }
}

struct Requests([Counters; COUNTERS]);

// SAFETY: the struct is plain data without pointers into process-local memory.
unsafe impl PGRXSharedMemory for Requests {}

// SAFETY: no other shared memory object has this name.
static REQUESTS: PgAtomic<Requests> = unsafe { PgAtomic::new(c"coldfront row lock requests") };

/// Requests the shared memory. Runs once, when the library is loaded.
#[allow(unexpected_cfgs, reason = "the macro tests for PostgreSQL versions that this crate does not support")]
pub fn init() {
    pgrx::pg_shmem_init!(REQUESTS = Requests([const { Counters::new() }; COUNTERS]));
}

thread_local! {
    /// This transaction's part of each `open_writers`.
    static OWN_WRITERS: RefCell<BTreeMap<usize, u64>> = const { RefCell::new(BTreeMap::new()) };
}

fn slot_of(delta: pg_sys::Oid) -> usize {
    delta.to_u32() as usize % COUNTERS
}

fn counters(delta: pg_sys::Oid) -> &'static Counters {
    &REQUESTS.get().0[slot_of(delta)]
}

pub(super) fn requests(delta: pg_sys::Oid) -> &'static AtomicU64 {
    &counters(delta).requests
}

/// Must be called after a bulk write has locked [`ANY_FILE`], and before it locks a row.
pub(super) fn count_writer(delta: pg_sys::Oid) {
    counters(delta).open_writers.fetch_add(1, SeqCst);
    OWN_WRITERS.with_borrow_mut(|own| *own.entry(slot_of(delta)).or_default() += 1);
    counters(delta).writers.fetch_add(1, SeqCst);
}

/// Must be called once other transactions can see that this one has ended. Cannot fail.
pub fn end_transaction() {
    for (slot, count) in OWN_WRITERS.take() {
        REQUESTS.get().0[slot].open_writers.fetch_sub(count, SeqCst);
    }
}

/// Returns the key of the bitmap that covers a position, or of the lock on a whole file.
pub(super) fn key(delta: pg_sys::Oid, file: &str, position: Option<i64>) -> i64 {
    let mut hasher = DefaultHasher::new();
    (delta, file, position.map(|position| position as u64 / BITMAP_ROWS)).hash(&mut hasher);
    hasher.finish() as i64
}

/// A bulk write that may lock rows also locks the file with this name.
pub(super) const ANY_FILE: &str = "";

/// Whether the bulk write of another transaction may have locked rows of a table.
pub fn has_writer(delta: pg_sys::Oid) -> bool {
    // The search passes the locks of all writes since the oldest snapshot, so each batch of a purge would take longer than
    // the last. The counter spares it, unless a prepared transaction could hold locks that it does not count.
    let own = OWN_WRITERS.with_borrow(|own| own.get(&slot_of(delta)).copied().unwrap_or(0));
    (counters(delta).open_writers.load(SeqCst) > own || config::allows_prepared_transactions())
        && find_holder(delta, ANY_FILE, None).is_some()
}

/// Like [`has_writer`], but repeats that search only if a bulk write has begun since, or if the last one may have ended.
fn may_have_writer(delta: pg_sys::Oid) -> bool {
    type State = (pg_sys::Oid, u64, u64);
    thread_local! {
        /// The state before the last search, and for how many more rows its writer is assumed, if it has found one.
        static SEARCHED: Cell<Option<(State, Option<u32>)>> = const { Cell::new(None) };
    }
    // The search misses the transaction's own writes, whose locks count for this process too after PREPARE TRANSACTION.
    let state = (delta, counters(delta).writers.load(SeqCst), xact::id_if_any());
    let assumed = match SEARCHED.get().filter(|searched| searched.0 == state) {
        Some((_, None)) => return false,
        Some((_, Some(assumed @ 1..))) => Some(assumed - 1),
        _ => has_writer(delta).then_some(ASSUMED_WRITER_ROWS),
    };
    SEARCHED.set(Some((state, assumed)));
    assumed.is_some()
}

/// Returns the table, which is missing until the extension has been updated from release 0.2.0.
pub(super) fn lock_table() -> Option<pg_sys::Oid> {
    Some(own_relations::oid("coldfront", "bulk_lock")).filter(|oid| *oid != 0).map(Into::into)
}

/// Returns the value for a new bitmap, which begins with the mode of its locks.
pub(super) fn empty_bitmap(keeps_key: bool) -> [u8; BITMAP_BYTES + 1] {
    let mut value = [0; BITMAP_BYTES + 1];
    value[0] = keeps_key.into();
    value
}

/// Returns the offset of a row's byte in a tuple of this size, and the mask of its bit. A lock on a whole file has no bitmap.
pub(super) fn bit(tuple_bytes: u32, row: u64) -> Option<(usize, u8)> {
    let start = (tuple_bytes as usize).checked_sub(BITMAP_BYTES)?;
    Some((start + (row % BITMAP_ROWS / 8) as usize, 1 << (row % 8)))
}

/// Whether a tuple of the lock table locks a row. Its owner may be setting bits meanwhile.
fn locks_row(tuple: Tuple<'_>, position: i64) -> bool {
    bit(tuple.header().bytes, position as u64).is_none_or(|(offset, mask)| {
        // SAFETY: the offset is less than the tuple's length.
        let byte = unsafe { (*tuple.as_ptr()).t_data.cast::<u8>().add(offset).read_volatile() };
        byte & mask != 0
    })
}

/// Returns the other transaction that has locked a row, if any. The answer stays true only while the caller holds the row's
/// `FileLock`, or while the row has a stub.
pub fn holder(delta: pg_sys::Oid, file: &str, position: i64) -> Option<Holder> {
    // Either a bulk write notices this increment, or it has set its bit before the search below.
    requests(delta).fetch_add(1, SeqCst);
    may_have_writer(delta).then(|| find_holder(delta, file, Some(position))).flatten()
}

/// Without a position, this finds only a lock on the whole file.
fn find_holder(delta: pg_sys::Oid, file: &str, position: Option<i64>) -> Option<Holder> {
    let (table, index) = (lock_table()?, own_relations::oid("coldfront", "bulk_lock_key").into());
    let table = OpenRel::briefly(table, pg_sys::AccessShareLock);
    let holders_of = |part| {
        Snapshot::with_dirty(|dirty| {
            let mut scan =
                KeyScan::begin(table.get(), Some(index), Some(dirty), &[Key::bigint(1, key(delta, file, part))]);
            let mut found = Vec::new();
            while let Some(tuple) = scan.next() {
                if position.is_none_or(|position| locks_row(tuple, position))
                    && dirty.xmin() != pg_sys::InvalidTransactionId
                {
                    let keeps_key = tuple.bytes(BITMAP_ATTRIBUTE).and_then(<[u8]>::first) == Some(&1);
                    found.push(Holder { xid: dirty.xmin(), keeps_key });
                }
            }
            found
        })
    };
    // A transaction can have locked the row in two statements, and the stronger lock counts.
    std::iter::once(None).chain(position.map(Some)).flat_map(holders_of).min_by_key(|holder| holder.keeps_key)
}
