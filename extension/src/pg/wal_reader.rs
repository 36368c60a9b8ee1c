//! Reads this server's own WAL, to find the blocks of some heaps whose rows have changed.
//!
//! PostgreSQL logs every such change, whichever code has made it. Nothing keeps the WAL for this reader, so its callers must
//! be able to do without it.

use std::{collections::BTreeSet, ptr::null_mut};

use pgrx::pg_sys::{self, RmgrIds, XLogReaderState, XLogRecPtr};

use super::{handles::Rel, interrupts, subxact};

/// `access/heapam_xlog.h`; not part of the generated bindings of all versions.
const HEAP_OPERATION_MASK: u8 = 0x70;
const HEAP_LOCK: u8 = 0x60;
const HEAP2_MULTI_INSERT: u8 = 0x50;

unsafe extern "C-unwind" {
    // PostgreSQL calls these itself, and the bindings are wrappers that would turn its errors into panics.
    fn read_local_xlog_page_no_wait(
        reader: *mut XLogReaderState,
        page: XLogRecPtr,
        length: i32,
        record: XLogRecPtr,
        buffer: *mut std::ffi::c_char,
    ) -> i32;
    fn wal_segment_open(reader: *mut XLogReaderState, segment: pg_sys::XLogSegNo, timeline: *mut pg_sys::TimeLineID);
    fn wal_segment_close(reader: *mut XLogReaderState);
}

pub struct Changes {
    /// The index of a heap among those that were asked for, and a block number.
    pub blocks: BTreeSet<(usize, u32)>,
    /// The end of the last record that was read.
    pub read_to: XLogRecPtr,
}

/// Reads the records from `from` on, which is the end of an earlier one. It stops with the first record that reaches `until`,
/// or once it has found more than `blocks_max` blocks. The WAL must have been flushed that far.
///
/// Returns `None` if the server no longer has all these records.
pub fn changed_blocks(heaps: &[Rel<'_>], from: XLogRecPtr, until: XLogRecPtr, blocks_max: usize) -> Option<Changes> {
    // A heap may be named twice, and there may be thousands.
    let files: BTreeSet<_> = heaps.iter().map(|heap| file_of(heap.read(|entry| entry.rd_locator))).zip(0..).collect();
    let read = || {
        let mut reader = Reader::at(from);
        let mut changes = Changes { blocks: BTreeSet::new(), read_to: from };
        while changes.read_to < until && changes.blocks.len() <= blocks_max {
            interrupts::serve();
            let (record, blocks) = reader.next()?;
            for block in blocks.iter().filter(|block| block.in_use && may_change_rows(record)) {
                let file = file_of(block.rlocator);
                let heaps = files.range((file, 0)..(file, usize::MAX));
                let heaps = heaps.filter(|_| block.forknum == pg_sys::ForkNumber::MAIN_FORKNUM);
                changes.blocks.extend(heaps.map(|(_, heap)| (*heap, block.blkno)));
            }
            changes.read_to = reader.position();
        }
        Some(changes)
    };
    // A segment that has been recycled causes an error.
    (from <= until).then(|| subxact::attempt(read))??
}

fn file_of(locator: pg_sys::RelFileLocator) -> [u32; 3] {
    [locator.relNumber, locator.dbOid, locator.spcOid].map(pg_sys::Oid::to_u32)
}

/// Hint bits, row locks, pruning and freezing leave the rows of a block as they are. An unknown record counts as a change.
fn may_change_rows(record: &pg_sys::XLogRecord) -> bool {
    let info = record.xl_info & pg_sys::XLR_RMGR_INFO_MASK as u8;
    match RmgrIds::Type::from(record.xl_rmid) {
        RmgrIds::RM_XLOG_ID => u32::from(info) != pg_sys::XLOG_FPI_FOR_HINT,
        RmgrIds::RM_HEAP_ID => info & HEAP_OPERATION_MASK != HEAP_LOCK,
        RmgrIds::RM_HEAP2_ID => info & HEAP_OPERATION_MASK == HEAP2_MULTI_INSERT,
        _ => true,
    }
}

struct Reader(*mut XLogReaderState);

impl Reader {
    fn at(position: XLogRecPtr) -> Self {
        let mut routine = pg_sys::XLogReaderRoutine {
            page_read: Some(read_local_xlog_page_no_wait),
            segment_open: Some(wal_segment_open),
            segment_close: Some(wal_segment_close),
        };
        // SAFETY: the reader copies the routine, whose functions need neither a directory nor private data. The size of a
        // segment is constant.
        unsafe {
            let state = pg_sys::XLogReaderAllocate(pg_sys::wal_segment_size, null_mut(), &raw mut routine, null_mut());
            assert!(!state.is_null(), "there is memory for a WAL reader");
            pg_sys::XLogBeginRead(state, position);
            Self(state)
        }
    }

    /// Returns the header and the blocks of the next record, or `None` if that is missing or invalid.
    fn next(&mut self) -> Option<(&pg_sys::XLogRecord, &[pg_sys::DecodedBkpBlock])> {
        let mut message = null_mut();
        // SAFETY: the decoded record has the blocks up to `max_block_id`, and lasts until the reader is used again.
        unsafe {
            let header = pg_sys::XLogReadRecord(self.0, &raw mut message).as_ref()?;
            let record = &*(*self.0).record;
            Some((header, record.blocks.as_slice((record.max_block_id + 1) as usize)))
        }
    }

    fn position(&self) -> XLogRecPtr {
        // SAFETY: the reader is valid until it is dropped.
        unsafe { (*self.0).EndRecPtr }
    }
}

impl Drop for Reader {
    /// This also runs after an error, because PostgreSQL would not close the segment.
    fn drop(&mut self) {
        // SAFETY: this value has allocated the reader, whose memory outlasts the unwinding.
        unsafe { pg_sys::XLogReaderFree(self.0) };
    }
}
