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
    /// The node only filters and projects rows of the heap part.
    pub is_plain: bool,
    /// This is set if it takes them from a sequential scan.
    pub advance: Option<Advance>,
}

/// The pages of a scan whose rows have yet to pass the conditions of its node.
pub struct Pages<'a> {
    node: Tree<'a, ScanState>,
    advance: Advance,
}

/// Whether a table is an ordinary heap.
pub fn is_plain_heap(table: Rel<'_>) -> bool {
    // SAFETY: the function returns a constant.
    table.read(|entry| entry.rd_tableam) == unsafe { pg_sys::GetHeapamTableAmRoutine() }
}

/// A node whose rows are those of a table's own storage that its snapshot sees and its conditions accept.
#[derive(Clone, Copy)]
pub struct PlainScan<'a> {
    pub node: Tree<'a, ScanState>,
    /// This is `None` if the node uses an index.
    advance: Option<Advance>,
}

impl<'a> PlainScan<'a> {
    pub fn of(node: Tree<'a, PlanState>) -> Option<Self> {
        let (plan, estate) = (node.plan(), node.estate());
        let is_table_scan = plan.downcast::<pg_sys::CustomScan>().is_some_and(|scan| scan.provider() == TABLE_SCAN);
        let is_standard = matches!(plan.tag(), Tag::T_SeqScan | Tag::T_IndexScan | Tag::T_BitmapHeapScan);
        if !(is_table_scan || is_standard) || estate.is_rechecking() || !estate.snapshot().is_mvcc() {
            return None;
        }
        // SAFETY: these kinds of node begin with a scan state, and the provider identifies the struct of the first.
        unsafe {
            let node = Tree::<ScanState>::new(node.as_ptr().cast());
            let (table, is_sequential) = (node.relation()?, plan.tag() == Tag::T_SeqScan);
            let is_real = real_tables::is_real(table);
            let (is_plain, advance) = match node.as_ptr().cast::<TableScanNode>() {
                own if is_table_scan => ((*own).is_plain, (*own).advance),
                // PostgreSQL's indexes have only the heap part of a real table, and a parallel scan stops at its end.
                _ => (
                    is_plain_heap(table) || (is_real && (!is_sequential || plan.parallel_aware())),
                    is_sequential.then_some(advance_sequential as Advance),
                ),
            };
            (is_plain && !(is_real && delta::may_hide_rows())).then_some(Self { node, advance })
        }
    }

    pub fn table(self) -> Rel<'a> {
        self.node.relation().expect("the node scans a table")
    }

    pub fn is_sequential(self) -> bool {
        self.advance.is_some()
    }

    /// Returns the conditions that an index applies, and the node does not.
    pub fn index_conditions(self) -> impl Iterator<Item = Tree<'a>> {
        let plan = self.node.plan_state().plan();
        let ordered = plan.downcast::<pg_sys::IndexScan>().map(|scan| scan.indexqualorig());
        ordered.or(plan.downcast::<pg_sys::BitmapHeapScan>().map(|scan| scan.bitmapqualorig())).into_iter().flatten()
    }

    /// Returns `None` if the node has to run by itself.
    pub fn pages(self) -> Option<Pages<'a>> {
        // SAFETY: the node's scan is null or valid.
        let scan = unsafe { (*self.node.as_ptr()).ss_currentScanDesc.as_ref() };
        // A Gather that has started no workers does not share its scans.
        let is_shared = scan.is_some_and(|it| !it.rs_parallel.is_null());
        let may_reach_lake = self.node.plan_state().plan().tag() == Tag::T_SeqScan && !is_plain_heap(self.table());
        self.advance.filter(|_| is_shared || !may_reach_lake).map(|advance| Pages { node: self.node, advance })
    }
}

impl Pages<'_> {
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
