//! Finds the pages on which this transaction has inserted rows into a table that is stored like a heap.
//!
//! Nothing records those pages, so this is a guess. It begins at the page of the last insertion, and goes backward until it
//! has met as many rows as the cumulative statistics have counted.

use pgrx::pg_sys::{self, BlockNumber, OffsetNumber};

use super::{handles::Rel, interrupts, xact};

/// A search ends after this many pages of other rows, and one more for each so many rows that it has found.
const OTHER_PAGES_MIN: i64 = 8;
const ROWS_PER_OTHER_PAGE: i64 = 4;

/// Returns the number of rows that this transaction has inserted, or zero if `track_counts` is off.
pub fn count(table: Rel<'_>) -> i64 {
    // SAFETY: the entry lasts until the transaction ends, and each level belongs to a subtransaction that is in progress.
    unsafe {
        let innermost = table.read(|entry| entry.pgstat_info).as_ref().and_then(|pending| pending.trans.as_ref());
        std::iter::successors(innermost, |level| level.upper.as_ref()).map(|level| level.tuples_inserted).sum()
    }
}

/// Returns the places of the rows that this transaction has written on a page. The block must exist.
pub fn on_page(table: Rel<'_>, block: BlockNumber) -> Vec<OffsetNumber> {
    interrupts::serve();
    // SAFETY: the page is locked while it is read, and a normal item is a heap tuple.
    unsafe {
        let buffer = pg_sys::ReadBuffer(table.as_ptr(), block);
        pg_sys::LockBuffer(buffer, pg_sys::BUFFER_LOCK_SHARE as i32);
        let page = pg_sys::BufferGetPage(buffer);
        let items =
            (*page.cast::<pg_sys::PageHeaderData>()).pd_linp.as_slice(pg_sys::PageGetMaxOffsetNumber(page).into());
        let is_own = |(item, _): &(&pg_sys::ItemIdData, OffsetNumber)| {
            let header = page.add(item.lp_off() as usize).cast::<pg_sys::HeapTupleHeaderData>();
            item.lp_flags() == pg_sys::LP_NORMAL && xact::is_own((*header).t_choice.t_heap.t_xmin)
        };
        let own = items.iter().zip(1..).filter(is_own).map(|(_, offset)| offset).collect();
        pg_sys::UnlockReleaseBuffer(buffer);
        own
    }
}

/// Returns the pages of the last `wanted` rows in descending order, or some of them.
pub fn pages(table: Rel<'_>, wanted: i64) -> Vec<BlockNumber> {
    // SAFETY: the pointer is null, or refers to the open storage of the table.
    let target = unsafe { table.read(|entry| entry.rd_smgr).as_ref() }.map(|storage| storage.smgr_targblock);
    let end = table.blocks().min(target.unwrap_or(pg_sys::InvalidBlockNumber).saturating_add(1));
    let (mut pages, mut rows, mut others) = (Vec::new(), 0, 0);
    for block in (0..end).rev() {
        if rows >= wanted || others > OTHER_PAGES_MIN + rows / ROWS_PER_OTHER_PAGE {
            break;
        }
        match on_page(table, block).len() {
            0 => others += 1,
            own => {
                rows += own as i64;
                pages.push(block);
            }
        }
    }
    pages
}
