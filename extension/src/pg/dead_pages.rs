//! Lets scans of a heap part skip the pages that drains and passes have emptied. VACUUM returns those pages late or never.
//!
//! Shared memory has a slot for each *extent* of a table. A scan that has found no row in an extent checks whether any snapshot
//! could, and if not, leaves the extent's tag in its slot. Whoever stores a row clears the slot afterward, and so before the
//! row becomes visible. **Every write to a heap part must therefore call [`note_row`].**
//!
//! The check first claims the slot, and leaves the tag only if its claim is still there. It thus either finds a new row on
//! its page, or the writer finds the claim or the tag. Extents may share a slot, which only makes scans read more.
//!
//! Replay clears no slot, so a standby reads all pages. Drains do too. A parallel scan skips one range, and finds no others.

use std::{
    ops::Range,
    sync::atomic::{AtomicU64, Ordering::SeqCst},
};

use pgrx::{
    PGRXSharedMemory, PgAtomic,
    itemptr::item_pointer_get_both,
    pg_sys::{self, BlockNumber, ScanOptions, SysCacheIdentifier},
};

use super::{
    compat,
    handles::{Rel, Slot, Snapshot},
    interrupts, io, process, tuples, xact,
};

const EXTENT_BLOCKS: BlockNumber = 32;
/// This many slots cover 8 GiB.
const SLOT_COUNT: usize = 1 << 15;
/// A slot without this bit holds zero, or the ID of the process that has claimed it.
const IS_TAG: u64 = 1 << 63;

struct Slots([AtomicU64; SLOT_COUNT]);

// SAFETY: the struct is plain data without pointers into process-local memory.
unsafe impl PGRXSharedMemory for Slots {}

// SAFETY: no other shared memory object has this name.
static SLOTS: PgAtomic<Slots> = unsafe { PgAtomic::new(c"coldfront dead pages") };

/// Requests the shared memory. Runs once, when the library is loaded.
#[allow(unexpected_cfgs, reason = "the macro tests for PostgreSQL versions that this crate does not support")]
pub fn init() {
    pgrx::pg_shmem_init!(SLOTS = Slots([const { AtomicU64::new(0) }; SLOT_COUNT]));
}

fn slot_of(table: pg_sys::Oid, extent: u32) -> &'static AtomicU64 {
    let name = u64::from(process::database().to_u32()) << 32 | u64::from(table.to_u32());
    let first = name.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - SLOT_COUNT.ilog2());
    &SLOTS.get().0[(first as usize + extent as usize) % SLOT_COUNT]
}

/// Notes a row that has just been stored. It raises no error.
pub fn note_row(table: Rel<'_>, at: pg_sys::ItemPointerData) {
    let slot = slot_of(table.oid(), item_pointer_get_both(at).0 / EXTENT_BLOCKS);
    if slot.load(SeqCst) != 0 {
        slot.store(0, SeqCst);
    }
}

/// Returns the transaction that wrote the current version of a catalog row, and the position of that version.
fn row_version(cache: SysCacheIdentifier::Type, oid: pg_sys::Oid) -> Option<[u32; 3]> {
    // SAFETY: both callers name a cache whose key is an OID, and the row is pinned until it is released.
    unsafe {
        let row = pg_sys::SearchSysCache1(cache as i32, oid.into()).as_mut()?;
        let (xmin, (block, offset)) = ((*row.t_data).t_choice.t_heap.t_xmin, item_pointer_get_both(row.t_self));
        pg_sys::ReleaseSysCache(row);
        Some([xmin.into_inner(), block, offset.into()])
    }
}

/// Returns the tag of a table's first extent. It depends on the version of the table's row in `pg_class`, which changes with its
/// file and with its access method. While it is a heap table, nobody notes its rows. Nor does `CREATE DATABASE`, which can
/// give a new copy of a template the OID of a dropped one, so that only its row in `pg_database` differs.
fn first_tag(table: Rel<'_>) -> Option<u64> {
    let (database, file) = (process::database(), table.read(|table| table.rd_locator.relNumber));
    let identity = [
        [database, table.oid(), file].map(|oid| oid.to_u32()),
        row_version(SysCacheIdentifier::DATABASEOID, database)?,
        row_version(SysCacheIdentifier::RELOID, table.oid())?,
    ];
    Some(io::hash(identity.map(|part| part.map(u32::to_le_bytes)).as_flattened().as_flattened()))
}

fn tag_of(first_tag: u64, extent: u32) -> u64 {
    first_tag.wrapping_add(extent.into()) | IS_TAG
}

/// Like [`first_tag`], if a scan of so many blocks may skip any.
fn first_tag_to_skip(table: Rel<'_>, blocks: BlockNumber) -> Option<u64> {
    // A serializable transaction has to meet a row that is stored but not yet noted, to know of the conflict.
    let may_skip = blocks >= EXTENT_BLOCKS
        && table.class().relam != pg_sys::HEAP_TABLE_AM_OID
        && !xact::is_serializable()
        && !compat::prunes_rows_of_old_snapshots()
        && !xact::is_on_standby();
    may_skip.then(|| first_tag(table)).flatten()
}

/// Returns the ranges of blocks that are known to be dead, in order. No two of them touch.
fn dead_ranges(table: Rel<'_>, first_tag: u64, blocks: BlockNumber) -> Vec<Range<BlockNumber>> {
    let is_dead = |extent: &u32| slot_of(table.oid(), *extent).load(SeqCst) == tag_of(first_tag, *extent);
    let mut ranges: Vec<Range<BlockNumber>> = Vec::new();
    for first in (0..blocks / EXTENT_BLOCKS).filter(is_dead).map(|extent| extent * EXTENT_BLOCKS) {
        match ranges.last_mut() {
            Some(last) if last.end == first => last.end += EXTENT_BLOCKS,
            _ => ranges.push(first..first + EXTENT_BLOCKS),
        }
    }
    ranges
}

/// Makes a parallel scan skip the longest dead range. Heap hands out the blocks in a circle from a start block, so the scan
/// starts at that range, and counts it as handed out.
///
/// # Safety
/// Heap has just initialized or reinitialized the scan for this table, and no other process is using it.
pub unsafe fn skip_in_parallel(table: Rel<'_>, scan: pg_sys::ParallelTableScanDesc) {
    // SAFETY: this is the type of heap's parallel scans.
    let scan = unsafe { &mut *scan.cast::<pg_sys::ParallelBlockTableScanDescData>() };
    let Some(first_tag) = first_tag_to_skip(table, scan.phs_nblocks) else { return };
    if let Some(longest) = dead_ranges(table, first_tag, scan.phs_nblocks).into_iter().max_by_key(Range::len) {
        (scan.phs_startblock, scan.phs_nallocated.value) = (longest.start, (longest.end - longest.start).into());
    }
}

/// Whether no snapshot sees a row of a page, or ever will.
fn is_dead(table: Rel<'_>, block: BlockNumber, strategy: pg_sys::BufferAccessStrategy) -> bool {
    interrupts::serve();
    // SAFETY: the page is locked while its rows are read, and each is described as a scan would describe it.
    unsafe {
        let (snapshot_type, vistest) =
            (pg_sys::SnapshotType::SNAPSHOT_NON_VACUUMABLE, pg_sys::GlobalVisTestFor(table.as_ptr()));
        let mut needed = pg_sys::SnapshotData { snapshot_type, vistest, ..Default::default() };
        let (fork, mode) = (pg_sys::ForkNumber::MAIN_FORKNUM, pg_sys::ReadBufferMode::RBM_NORMAL);
        let buffer = pg_sys::ReadBufferExtended(table.as_ptr(), fork, block, mode, strategy);
        pg_sys::LockBuffer(buffer, pg_sys::BUFFER_LOCK_SHARE as i32);
        let page = pg_sys::BufferGetPage(buffer);
        let items =
            (*page.cast::<pg_sys::PageHeaderData>()).pd_linp.as_slice(pg_sys::PageGetMaxOffsetNumber(page).into());
        let has_row =
            items.iter().zip(1..).filter(|(item, _)| item.lp_flags() == pg_sys::LP_NORMAL).any(|(item, offset)| {
                let mut row = pg_sys::HeapTupleData {
                    t_len: item.lp_len(),
                    t_self: tuples::pointer(block, offset),
                    t_tableOid: table.oid(),
                    t_data: page.add(item.lp_off() as usize).cast(),
                };
                pg_sys::HeapTupleSatisfiesVisibility(&raw mut row, &raw mut needed, buffer)
            });
        pg_sys::UnlockReleaseBuffer(buffer);
        !has_row
    }
}

/// Continues a sequential scan of a heap part, skips its dead extents, and finds further ones.
pub struct LivePages {
    scan: pg_sys::TableScanDesc,
    /// `None` if the scan reads all pages.
    first_tag: Option<u64>,
    /// The blocks of the current range that follow the last row.
    unseen: Range<BlockNumber>,
    later_ranges: std::vec::IntoIter<Range<BlockNumber>>,
}

impl LivePages {
    /// # Safety
    /// Heap has begun this scan, which is not parallel, has returned no row, and outlives the result.
    pub unsafe fn new(scan: pg_sys::TableScanDesc) -> Self {
        // SAFETY: the scan is one of heap's, and has a table and a snapshot.
        let (table, snapshot, unseen) = unsafe {
            let heap = &*scan.cast::<pg_sys::HeapScanDescData>();
            (Rel::new((*scan).rs_rd), Snapshot::new((*scan).rs_snapshot), heap.rs_startblock..heap.rs_nblocks)
        };
        let blocks = unseen.end;
        let first_tag = snapshot.is_mvcc().then(|| first_tag_to_skip(table, blocks)).flatten();
        let mut pages = Self { scan, first_tag, unseen, later_ranges: Default::default() };
        let Some(first_tag) = first_tag else { return pages };
        let (mut ranges, mut start) = (Vec::new(), 0);
        for dead in dead_ranges(table, first_tag, blocks) {
            ranges.extend((start < dead.start).then_some(start..dead.start));
            start = dead.end;
        }
        if start > 0 {
            ranges.extend((start < blocks).then_some(start..blocks));
            pages.later_ranges = ranges.into_iter();
            let first = pages.later_ranges.next().unwrap_or(0..0);
            pages.limit_to(first);
        }
        pages
    }

    fn limit_to(&mut self, range: Range<BlockNumber>) {
        // SAFETY: the scan has just begun or begun again, and has these blocks. With limits, it cannot join other scans.
        unsafe {
            (*self.scan).rs_flags &= !ScanOptions::SO_ALLOW_SYNC;
            pg_sys::heap_setscanlimits(self.scan, range.start, range.end - range.start);
        }
        self.unseen = range;
    }

    /// Stores the next row, or returns false at the end.
    ///
    /// # Safety
    /// The slot has the table's row type, and can hold a tuple in a buffer.
    #[inline]
    pub unsafe fn next(&mut self, slot: Slot<'_>) -> bool {
        // SAFETY: the scan is open, and the slot suits it.
        while !unsafe {
            pg_sys::heap_getnextslot(self.scan, pg_sys::ScanDirection::ForwardScanDirection, slot.as_ptr())
        } {
            if !self.begin_next_range() {
                return false;
            }
        }
        let block = item_pointer_get_both(slot.tid()).0;
        if block + 1 != self.unseen.start {
            self.reach(block);
        }
        true
    }

    fn reach(&mut self, block: BlockNumber) {
        if block < self.unseen.start {
            // A scan that has joined another one in the middle of the table goes on at its start.
            // SAFETY: the scan is one of heap's.
            self.unseen.end = unsafe { (*self.scan.cast::<pg_sys::HeapScanDescData>()).rs_startblock };
        }
        self.examine(self.unseen.start..block);
        self.unseen.start = block + 1;
    }

    fn begin_next_range(&mut self) -> bool {
        let rest = std::mem::take(&mut self.unseen);
        self.examine(rest);
        let Some(range) = self.later_ranges.next() else { return false };
        // SAFETY: the scan is open, and keeps its keys. The flag would only count it once more in the table's statistics.
        unsafe {
            let flags = (*self.scan).rs_flags;
            (*self.scan).rs_flags &= !ScanOptions::SO_TYPE_SEQSCAN;
            pg_sys::heap_rescan(self.scan, std::ptr::null_mut(), false, false, false, false);
            (*self.scan).rs_flags = flags;
        }
        self.limit_to(range);
        true
    }

    /// Tags the dead extents among blocks in which the scan has found no row.
    fn examine(&self, blocks: Range<BlockNumber>) {
        let Some(first_tag) = self.first_tag else { return };
        // SAFETY: the scan is one of heap's, and has its table open.
        let (table, strategy) =
            unsafe { (Rel::new((*self.scan).rs_rd), (*self.scan.cast::<pg_sys::HeapScanDescData>()).rs_strategy) };
        for extent in blocks.start.div_ceil(EXTENT_BLOCKS)..blocks.end / EXTENT_BLOCKS {
            let (slot, tag) = (slot_of(table.oid(), extent), tag_of(first_tag, extent));
            if slot.load(SeqCst) == tag {
                continue;
            }
            // SAFETY: the variable belongs to this process.
            let claim = unsafe { pg_sys::MyProcPid }.cast_unsigned().into();
            slot.store(claim, SeqCst);
            let first = extent * EXTENT_BLOCKS;
            if (first..first + EXTENT_BLOCKS).all(|block| is_dead(table, block, strategy)) {
                _ = slot.compare_exchange(claim, tag, SeqCst, SeqCst);
            }
        }
    }
}
