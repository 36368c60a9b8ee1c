//! The handle through which the parts of the scan reach their node.

use pgrx::pg_sys::{self, CustomScanState, EState, PlanState};

use crate::pg::{
    executor::Filter,
    handles::{Rel, Slot, Snapshot},
    memory::Memory,
    tree::Tree,
};

/// An initialized `Iceberg Table` node. The handles that it returns are valid until its executor ends, so the node's state
/// may keep them.
#[derive(Clone, Copy)]
#[repr(transparent)]
pub struct TableScan(Tree<'static, CustomScanState>);

impl TableScan {
    /// # Safety
    /// The node is this scan, and has its table open. A function that gets the handle also gets only the plan, the
    /// conditions and the state of this node, and slots with the row type of its table. Nothing outside of that state keeps
    /// the handle, or one that is derived from it.
    pub unsafe fn new(node: *mut CustomScanState) -> Self {
        // SAFETY: the node lives as long as its state.
        Self(unsafe { Tree::new(node) })
    }

    pub fn scan_state(self) -> Tree<'static, pg_sys::ScanState> {
        self.0.scan_state()
    }

    pub fn plan_state(self) -> Tree<'static, PlanState> {
        self.0.plan_state()
    }

    /// Identifies the node while it runs.
    pub fn address(self) -> usize {
        self.0.as_ptr() as usize
    }

    pub fn planned(self) -> Tree<'static, pg_sys::CustomScan> {
        self.plan_state().plan().expect_kind()
    }

    /// Returns the table's position in the range table.
    pub fn relid(self) -> pg_sys::Index {
        self.plan_state().plan().scanned_entry().expect("the scan has a table")
    }

    pub fn table(self) -> Rel<'static> {
        self.scan_state().relation().expect("the scan has its table open")
    }

    /// Returns the scan slot, which can hold a heap tuple in a buffer.
    pub fn slot(self) -> Slot<'static> {
        self.scan_state().slot()
    }

    pub fn estate(self) -> Tree<'static, EState> {
        self.plan_state().estate()
    }

    pub fn snapshot(self) -> Snapshot<'static> {
        self.estate().snapshot()
    }

    pub fn memory(self) -> Memory<'static> {
        self.estate().memory()
    }

    /// Returns the node's own context, which is reset for each row.
    pub fn context(self) -> Tree<'static, pg_sys::ExprContext> {
        self.plan_state().context()
    }

    /// Compiles some of the node's conditions in the executor's memory.
    pub fn filter(
        self,
        conditions: impl IntoIterator<Item = Tree<'static>>,
        context: Tree<'static, pg_sys::ExprContext>,
    ) -> Filter<'static> {
        // SAFETY: the conditions belong to the node, which keeps no value in a row's memory while it looks for a row.
        self.memory().run(|| unsafe { Filter::new(conditions, self.plan_state(), context) })
    }
}
