//! Finds the block ranges of a heap whose rows are the same for every snapshot, and scans chosen ranges.

use std::{
    ops,
    ptr::null_mut,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use coldfront_core::block_ranges::{RANGE_BLOCKS, Range};
use pgrx::{
    PGRXSharedMemory, PgAtomic,
    pg_sys::{self, BlockNumber},
};

use super::{
    compat,
    handles::{Rel, Slot, Snapshot},
    heap_pages::{BLOCKS_PER_MAP_PAGE, PAGE_HEADER_BYTES},
    interrupts, io, process, xact,
};

/// A byte of the visibility map describes this many pages, and has these bits if they are all-visible.
const BLOCKS_PER_BYTE: BlockNumber = 4;
const ALL_VISIBLE: u8 = 0x55;

/// This many slots cover 16 GiB.
const SLOT_COUNT: usize = 1 << 14;

/// Remembers the highest LSN of a range's pages, which holds for as long as the LSN of their page in the map stays the same.
/// The ranges of a file have consecutive slots. Files may share some, which only makes statements read more.
#[derive(Default)]
struct Known {
    range: AtomicU64,
    lsn: AtomicU64,
    /// A hash of those two and of the map's LSN. It also reveals a slot that two processes have written at once.
    seal: AtomicU64,
}

struct Shared {
    /// A random number for this run of the server. Its copies have the same files and LSNs, may share its engine, and diverge.
    run: u64,
    slots: [Known; SLOT_COUNT],
}

// SAFETY: the struct is plain data without pointers into process-local memory.
unsafe impl PGRXSharedMemory for Shared {}

// SAFETY: no other shared memory object has this name.
static SHARED: PgAtomic<Shared> = unsafe { PgAtomic::new(c"coldfront block ranges") };

fn random() -> u64 {
    let mut bytes = [0; size_of::<u64>()];
    assert!(process::fill_randomly(&mut bytes), "the system has random numbers");
    u64::from_le_bytes(bytes)
}

/// Requests the shared memory. Runs once, when the library is loaded.
#[allow(unexpected_cfgs, reason = "the macro tests for PostgreSQL versions that this crate does not support")]
pub fn init() {
    pgrx::pg_shmem_init!(SHARED = Shared { run: random(), slots: std::array::from_fn(|_| Known::default()) });
}

/// Returns a name that no other file of any server has, unless the table's ranges cannot stand for a scan.
pub fn file_name(table: Rel<'_>) -> Option<String> {
    // The map of a new file can change without WAL. A serializable transaction has to lock what it reads.
    let is_new = table.read(|it| it.rd_createSubid != 0 || it.rd_firstRelfilelocatorSubid != 0);
    let is_logged = table.class().relpersistence as u8 == pg_sys::RELPERSISTENCE_PERMANENT && !is_new;
    let file =
        table.read(|it| [it.rd_locator.spcOid, it.rd_locator.dbOid, it.rd_locator.relNumber].map(|it| it.to_u32()));
    (is_logged && !xact::is_serializable() && !compat::prunes_rows_of_old_snapshots())
        .then(|| format!("{} {file:?}", SHARED.get().run))
}

/// Returns the ranges among the first `blocks` blocks whose pages are all-visible, in their order. Each has the LSN of its page
/// in the map, which [`find_page_lsns`] replaces.
///
/// A writer clears the bit of a page before it commits, and the caller's snapshot is older than this call, so that snapshot
/// sees exactly the rows that the pages had when their bits were set. Setting a bit advances the LSN of its page in the map.
pub fn all_visible(table: Rel<'_>, blocks: BlockNumber) -> Vec<Range> {
    let (mut found, mut map) = (Vec::new(), pg_sys::InvalidBuffer as i32);
    // SAFETY: the table is open. The function pins the map's page for a block, if that exists, and the page is read under a lock.
    unsafe {
        for start in (0..blocks).step_by(BLOCKS_PER_MAP_PAGE as usize) {
            pg_sys::visibilitymap_get_status(table.as_ptr(), start, &raw mut map);
            if map == pg_sys::InvalidBuffer as i32 {
                break;
            }
            pg_sys::LockBuffer(map, pg_sys::BUFFER_LOCK_SHARE as i32);
            let bytes = (blocks - start).min(BLOCKS_PER_MAP_PAGE) / BLOCKS_PER_BYTE;
            let bits = pg_sys::BufferGetPage(map).add(PAGE_HEADER_BYTES as usize).cast::<u8>();
            let (bits, map_lsn) = (std::slice::from_raw_parts(bits, bytes as usize), pg_sys::BufferGetLSNAtomic(map));
            let ranges = bits.chunks((RANGE_BLOCKS / BLOCKS_PER_BYTE) as usize).zip(0..);
            let is_visible = |bits: &[u8]| map_lsn != 0 && bits.iter().all(|byte| byte & ALL_VISIBLE == ALL_VISIBLE);
            found.extend(ranges.filter(|(bits, _)| is_visible(bits)).map(|(bits, number)| Range {
                first: start + number * RANGE_BLOCKS,
                blocks: bits.len() as u32 * BLOCKS_PER_BYTE,
                lsn: map_lsn,
            }));
            pg_sys::LockBuffer(map, pg_sys::BUFFER_LOCK_UNLOCK as i32);
        }
        if map != pg_sys::InvalidBuffer as i32 {
            pg_sys::ReleaseBuffer(map);
        }
    }
    found
}

/// Gives ranges of [`all_visible`] the highest LSN of their pages. That of the map changes with any of 32,672 pages.
///
/// The pages are read for it only with `may_read`, and not for the first statement, which may be the only one. A range is
/// removed if its LSN is unknown, or if a page has changed meanwhile.
pub fn find_page_lsns(table: Rel<'_>, file: &str, ranges: &mut Vec<Range>, may_read: bool) {
    let (hash, file) =
        (|words: [u64; 3]| io::hash(words.map(u64::to_le_bytes).as_flattened()), io::hash(file.as_bytes()));
    // SAFETY: the ring of buffers lives in the current memory context, and is freed below.
    let strategy = unsafe { pg_sys::GetAccessStrategy(pg_sys::BufferAccessStrategyType::BAS_BULKREAD) };
    let lsn_of = |range: Range| {
        let name = hash([file, range.first.into(), range.blocks.into()]);
        let slot = &SHARED.get().slots[(file as usize % SLOT_COUNT
            + (range.first / RANGE_BLOCKS + range.first / BLOCKS_PER_MAP_PAGE) as usize)
            % SLOT_COUNT];
        let known = slot.lsn.load(Relaxed);
        if slot.seal.load(Relaxed) == hash([name, known, range.lsn]) {
            return Some(known);
        }
        (may_read && slot.range.swap(name, Relaxed) == name).then_some(())?;
        let lsn = highest_lsn(table, strategy, range.first..range.first + range.blocks).filter(|lsn| *lsn != 0)?;
        // A page may have changed after it was read, and another have got a still higher LSN from a row lock. The LSN of the map
        // precedes both.
        let lsn = lsn.min(range.lsn);
        slot.lsn.store(lsn, Relaxed);
        slot.seal.store(hash([name, lsn, range.lsn]), Relaxed);
        Some(lsn)
    };
    *ranges = ranges.iter().filter_map(|range| Some(Range { lsn: lsn_of(*range)?, ..*range })).collect();
    // SAFETY: nothing uses the ring any more.
    unsafe { pg_sys::FreeAccessStrategy(strategy) };
}

/// Returns `None` unless the pages are still all-visible. The LSN of a changed page would not belong to the rows that the
/// caller's snapshot sees.
fn highest_lsn(
    table: Rel<'_>,
    strategy: pg_sys::BufferAccessStrategy,
    mut blocks: ops::Range<BlockNumber>,
) -> Option<u64> {
    let (fork, mode) = (pg_sys::ForkNumber::MAIN_FORKNUM, pg_sys::ReadBufferMode::RBM_NORMAL);
    interrupts::serve();
    // SAFETY: the table has the blocks, and each page is locked while its header is read.
    unsafe {
        blocks.try_fold(0, |highest, block| {
            let buffer = pg_sys::ReadBufferExtended(table.as_ptr(), fork, block, mode, strategy);
            pg_sys::LockBuffer(buffer, pg_sys::BUFFER_LOCK_SHARE as i32);
            let flags = (*pg_sys::BufferGetPage(buffer).cast::<pg_sys::PageHeaderData>()).pd_flags;
            let lsn = pg_sys::BufferGetLSNAtomic(buffer);
            pg_sys::UnlockReleaseBuffer(buffer);
            (u32::from(flags) & pg_sys::PD_ALL_VISIBLE != 0).then_some(lsn.max(highest))
        })
    }
}

/// Heap's scan of some blocks of a table's own storage. After an error, PostgreSQL releases its buffers.
pub struct RangeScan<'a> {
    scan: pg_sys::TableScanDesc,
    slot: Slot<'a>,
}

impl<'a> RangeScan<'a> {
    /// # Safety
    /// The table is stored like a heap table and has these blocks, of which there is at least one. The slot can hold its
    /// tuples in a buffer. The current memory context outlives the result.
    pub unsafe fn begin(
        table: Rel<'a>,
        snapshot: Snapshot<'a>,
        blocks: ops::Range<BlockNumber>,
        slot: Slot<'a>,
    ) -> Self {
        use pg_sys::ScanOptions::{SO_ALLOW_PAGEMODE, SO_ALLOW_STRAT, SO_TYPE_TIDRANGESCAN};
        let flags = SO_TYPE_TIDRANGESCAN | SO_ALLOW_STRAT | SO_ALLOW_PAGEMODE;
        // SAFETY: the scan has not begun, and is not synchronized with others.
        unsafe {
            let scan = pg_sys::heap_beginscan(table.as_ptr(), snapshot.as_ptr(), 0, null_mut(), null_mut(), flags);
            pg_sys::heap_setscanlimits(scan, blocks.start, blocks.end - blocks.start);
            Self { scan, slot }
        }
    }

    /// Advances the scan to its next row, and returns it. It must not be called again after the end.
    pub fn next(&self) -> Option<pg_sys::TableScanDesc> {
        let forward = pg_sys::ScanDirection::ForwardScanDirection;
        // SAFETY: the scan is open, and the slot suits it.
        unsafe { pg_sys::heap_getnextslot(self.scan, forward, self.slot.as_ptr()) }.then_some(self.scan)
    }
}

impl Drop for RangeScan<'_> {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            // The slot points into the scan.
            self.slot.clear();
            // SAFETY: the scan is ended once.
            unsafe { pg_sys::heap_endscan(self.scan) };
        }
    }
}
