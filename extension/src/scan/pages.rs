//! Lets a reader of all rows of a sequential scan take them a page at a time, instead of running the scan's node.

use pgrx::pg_sys::{self, CustomScanState, NodeTag as Tag, PlanState, ScanState};

use super::verification::TABLE_SCAN;
use crate::{
    catalog::real_tables,
    delta,
    pg::{handles::Rel, tree::Tree},
};

/// Advances a node's scan of a heap to its next row, and returns that scan. Returns `None` at the end.
pub type Advance = unsafe fn(*mut ScanState) -> Option<pg_sys::TableScanDesc>;

/// The node of the scan `Iceberg Table` begins with this struct.
#[repr(C)]
pub struct TableScanNode {
    pub base: CustomScanState,
    /// This is set if the node only filters and projects the rows of a sequential scan of the heap part.
    pub advance: Option<Advance>,
}

/// The pages of a scan whose rows have yet to pass the conditions of its node.
pub struct Pages<'a> {
    pub node: Tree<'a, ScanState>,
    advance: Advance,
}

/// Whether a table is an ordinary heap.
pub fn is_plain_heap(table: Rel<'_>) -> bool {
    // SAFETY: the function returns a constant.
    table.read(|entry| entry.rd_tableam) == unsafe { pg_sys::GetHeapamTableAmRoutine() }
}

impl<'a> Pages<'a> {
    /// Returns `None` if the node has to run by itself.
    pub fn of(node: Tree<'a, PlanState>) -> Option<Self> {
        let (plan, estate) = (node.plan(), node.estate());
        let is_table_scan = plan.downcast::<pg_sys::CustomScan>().is_some_and(|scan| scan.provider() == TABLE_SCAN);
        if !(is_table_scan || plan.tag() == Tag::T_SeqScan) || estate.is_rechecking() || !estate.snapshot().is_mvcc() {
            return None;
        }
        // SAFETY: both kinds of node begin with a scan state, and the provider identifies the struct of the second.
        unsafe {
            let node = Tree::<ScanState>::new(node.as_ptr().cast());
            let table = node.relation()?;
            let is_real = real_tables::is_real(table);
            // Only a shared scan of a real table stops at the end of its heap part.
            let is_shared = (*node.as_ptr()).ss_currentScanDesc.as_ref().is_some_and(|it| !it.rs_parallel.is_null());
            let advance = match is_table_scan {
                true => (*node.as_ptr().cast::<TableScanNode>()).advance?,
                false => (is_plain_heap(table) || (is_real && is_shared)).then_some(advance_sequential as Advance)?,
            };
            (!(is_real && delta::may_hide_rows())).then_some(Self { node, advance })
        }
    }

    /// Advances heap's scan to its next row, and returns it.
    ///
    /// # Safety
    /// Nothing else runs the node before it has been rescanned.
    pub unsafe fn next(&self) -> Option<pg_sys::TableScanDesc> {
        // SAFETY: the function belongs to the node.
        unsafe { (self.advance)(self.node.as_ptr()) }
    }
}

unsafe fn advance_sequential(node: *mut ScanState) -> Option<pg_sys::TableScanDesc> {
    // SAFETY: this begins and continues the scan as the node itself does, which also rescans and ends it.
    unsafe {
        if (*node).ss_currentScanDesc.is_null() {
            let (table, estate) = ((*node).ss_currentRelation, Tree::new((*node).ps.state));
            let begin = || pg_sys::table_beginscan(table, estate.snapshot().as_ptr(), 0, std::ptr::null_mut());
            (*node).ss_currentScanDesc = estate.memory().run(begin);
        }
        let (scan, forward) = ((*node).ss_currentScanDesc, pg_sys::ScanDirection::ForwardScanDirection);
        pg_sys::table_scan_getnextslot(scan, forward, (*node).ss_ScanTupleSlot).then_some(scan)
    }
}
