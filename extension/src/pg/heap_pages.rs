//! Reads chosen pages of a heap with all their tuples, and asks the visibility map which pages may have changed.

use pgrx::pg_sys::{self, BlockNumber, TransactionId};
use roaring::RoaringTreemap;

use super::{
    handles::{Rel, Slot, Snapshot},
    interrupts, tuples,
};

/// No page has a tuple at this offset or beyond, because each needs a line pointer and an aligned header.
pub const OFFSETS: u64 = (pg_sys::BLCKSZ as u64 - PAGE_HEADER_BYTES) / (24 + 4) + 1;
pub(super) const PAGE_HEADER_BYTES: u64 = 24;
/// The visibility map has two bits for each page.
pub(super) const BLOCKS_PER_MAP_PAGE: BlockNumber = (pg_sys::BLCKSZ - PAGE_HEADER_BYTES as u32) * 4;

/// A tuple that the snapshot sees.
#[derive(Clone, Copy)]
pub struct Visible {
    pub offset: u16,
    /// Freezing leaves this as it is.
    pub raw_xmin: u32,
    pub is_frozen: bool,
    header: pg_sys::HeapTupleHeader,
    bytes: u32,
}

/// Keeps one page of a table pinned at a time. After an error, PostgreSQL releases it.
pub struct PageReader<'a> {
    table: Rel<'a>,
    snapshot: Snapshot<'a>,
    strategy: pg_sys::BufferAccessStrategy,
    buffer: Option<pg_sys::Buffer>,
    block: BlockNumber,
    visible: Vec<Visible>,
    /// The slot of [`Self::store`] points to this.
    stored: Box<pg_sys::HeapTupleData>,
}

impl<'a> PageReader<'a> {
    /// # Safety
    /// The table's storage has heap's format, the snapshot is an MVCC snapshot, and the current memory context outlives the
    /// result.
    pub unsafe fn new(table: Rel<'a>, snapshot: Snapshot<'a>) -> Self {
        // SAFETY: the ring of buffers lives in the current memory context.
        let strategy = unsafe { pg_sys::GetAccessStrategy(pg_sys::BufferAccessStrategyType::BAS_BULKREAD) };
        Self { table, snapshot, strategy, buffer: None, block: 0, visible: Vec::new(), stored: Box::default() }
    }

    /// Reads a page, and returns whether it is *settled*: a later snapshot sees the same tuples unless the page changes.
    pub fn read(&mut self, block: BlockNumber) -> bool {
        self.release();
        let (fork, mode) = (pg_sys::ForkNumber::MAIN_FORKNUM, pg_sys::ReadBufferMode::RBM_NORMAL);
        let (oldest, table, mut is_settled) = (self.snapshot.xmin().into_inner(), self.table.oid(), true);
        let is_recent = |id: TransactionId| id.into_inner().wrapping_sub(oldest).cast_signed() >= 0;
        // SAFETY: a block that does not exist raises an error. The page is locked while its headers are read, and each tuple
        // is described as a scan would describe it.
        unsafe {
            let buffer = pg_sys::ReadBufferExtended(self.table.as_ptr(), fork, block, mode, self.strategy);
            (self.buffer, self.block) = (Some(buffer), block);
            pg_sys::LockBuffer(buffer, pg_sys::BUFFER_LOCK_SHARE as i32);
            let page = pg_sys::BufferGetPage(buffer);
            let head = &*page.cast::<pg_sys::PageHeaderData>();
            let is_all_visible = u32::from(head.pd_flags) & pg_sys::PD_ALL_VISIBLE != 0;
            let items = head.pd_linp.as_slice(pg_sys::PageGetMaxOffsetNumber(page).into());
            for (item, offset) in items.iter().zip(1..).filter(|(item, _)| item.lp_flags() == pg_sys::LP_NORMAL) {
                let (header, bytes): (pg_sys::HeapTupleHeader, _) =
                    (page.add(item.lp_off() as usize).cast(), item.lp_len());
                let has = |flags: u32| u32::from((*header).t_infomask) & flags == flags;
                let (xmin, is_frozen) = ((*header).t_choice.t_heap.t_xmin, has(pg_sys::HEAP_XMIN_FROZEN));
                let is_plainly_visible = is_all_visible
                    || (has(pg_sys::HEAP_XMIN_COMMITTED | pg_sys::HEAP_XMAX_INVALID)
                        && (is_frozen || !is_recent(xmin)));
                if !is_plainly_visible {
                    let t_self = tuples::pointer(block, offset);
                    let mut tuple = pg_sys::HeapTupleData { t_len: bytes, t_self, t_tableOid: table, t_data: header };
                    if !pg_sys::HeapTupleSatisfiesVisibility(&raw mut tuple, self.snapshot.as_ptr(), buffer) {
                        is_settled &= is_frozen || !is_recent(xmin);
                        continue;
                    }
                    if !has(pg_sys::HEAP_XMAX_INVALID) && !has(pg_sys::HEAP_XMAX_LOCK_ONLY) {
                        is_settled &= !is_recent(match has(pg_sys::HEAP_XMAX_IS_MULTI) {
                            true => pg_sys::HeapTupleGetUpdateXid(header),
                            false => (*header).t_choice.t_heap.t_xmax,
                        });
                    }
                }
                self.visible.push(Visible { offset, raw_xmin: xmin.into_inner(), is_frozen, header, bytes });
            }
            pg_sys::LockBuffer(buffer, pg_sys::BUFFER_LOCK_UNLOCK as i32);
        }
        is_settled
    }

    /// Returns the tuples of the page, in the order of their offsets.
    pub fn visible(&self) -> &[Visible] {
        &self.visible
    }

    /// Puts the tuple with this index in [`Self::visible`] into a slot.
    ///
    /// # Safety
    /// The slot holds heap tuples of the table, and its row is not used once another page is read or this value is dropped.
    pub unsafe fn store(&mut self, at: usize, slot: Slot<'_>) {
        let Visible { offset, header, bytes, .. } = self.visible[at];
        let (t_self, table) = (tuples::pointer(self.block, offset), self.table.oid());
        *self.stored = pg_sys::HeapTupleData { t_len: bytes, t_self, t_tableOid: table, t_data: header };
        // SAFETY: the pin keeps pruning from moving the tuple.
        unsafe { pg_sys::ExecStoreHeapTuple(&raw mut *self.stored, slot.as_ptr(), false) };
    }

    fn release(&mut self) {
        self.visible.clear();
        if let Some(buffer) = self.buffer.take() {
            // SAFETY: this value has pinned the buffer, and has forgotten its tuples.
            unsafe { pg_sys::ReleaseBuffer(buffer) };
        }
    }
}

impl Drop for PageReader<'_> {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.release();
        }
    }
}

/// Returns the first `blocks` blocks of a logged table, except those that have been all-visible since a position in the WAL.
/// `VACUUM` may have set the bit of a changed page again, which only the LSN of its page in the map reveals.
pub fn not_all_visible_since(table: Rel<'_>, blocks: BlockNumber, position: pg_sys::XLogRecPtr) -> RoaringTreemap {
    let (mut found, mut map) = (RoaringTreemap::new(), pg_sys::InvalidBuffer as i32);
    // SAFETY: the table is open. The function keeps the map's page pinned, which exists if any of its bits is set.
    unsafe {
        for first in (0..blocks).step_by(BLOCKS_PER_MAP_PAGE as usize) {
            interrupts::serve();
            let (end, mut has_bits) = (blocks.min(first.saturating_add(BLOCKS_PER_MAP_PAGE)), false);
            for block in first..end {
                let status = pg_sys::visibilitymap_get_status(table.as_ptr(), block, &raw mut map);
                match u32::from(status) & pg_sys::VISIBILITYMAP_ALL_VISIBLE {
                    0 => _ = found.insert(block.into()),
                    _ => has_bits = true,
                }
            }
            // The LSN is read last, so that it covers each bit that was seen.
            if has_bits {
                pg_sys::LockBuffer(map, pg_sys::BUFFER_LOCK_SHARE as i32);
                if pg_sys::BufferGetLSNAtomic(map) > position {
                    found.insert_range(u64::from(first)..u64::from(end));
                }
                pg_sys::LockBuffer(map, pg_sys::BUFFER_LOCK_UNLOCK as i32);
            }
        }
        if map != pg_sys::InvalidBuffer as i32 {
            pg_sys::ReleaseBuffer(map);
        }
    }
    found
}
