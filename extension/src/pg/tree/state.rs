//! Converts between the kinds of executor state, and gives handles for the relations, slots and snapshots in it.

use pgrx::pg_sys::{self, NodeTag, PlanState, ScanState};

use super::{
    field::Field,
    handle::{NodeStruct, Tree},
};
use crate::pg::{
    handles::{Descriptor, Rel, Slot, Snapshot},
    memory::Memory,
};

// SAFETY: the struct begins with the tag.
unsafe impl NodeStruct for pg_sys::PlanState {}
// SAFETY: the struct begins with a `PlanState`.
unsafe impl NodeStruct for pg_sys::ScanState {}

/// The state of one kind of plan node.
///
/// # Safety
/// The struct begins with a `PlanState`.
pub unsafe trait ExtendsPlanState: NodeStruct {}

/// The state of one kind of scan.
///
/// # Safety
/// The struct begins with a `ScanState`.
pub unsafe trait ExtendsScanState: NodeStruct {}

// SAFETY: a `ScanState` begins with a `PlanState`.
unsafe impl<T: ExtendsScanState> ExtendsPlanState for T {}
// SAFETY: the struct begins with `ps`.
unsafe impl ExtendsPlanState for pg_sys::ScanState {}
// SAFETY: the struct begins with `ps`.
unsafe impl ExtendsPlanState for pg_sys::ModifyTableState {}
// SAFETY: the struct begins with `ps`.
unsafe impl ExtendsPlanState for pg_sys::MergeAppendState {}
// SAFETY: the struct begins with `js.ps`.
unsafe impl ExtendsPlanState for pg_sys::NestLoopState {}
// SAFETY: the struct begins with `ss`.
unsafe impl ExtendsScanState for pg_sys::CustomScanState {}
// SAFETY: the struct begins with `ss`.
unsafe impl ExtendsScanState for pg_sys::ForeignScanState {}
// SAFETY: the struct begins with `ss`.
unsafe impl ExtendsScanState for pg_sys::TidScanState {}

impl<'a, T: ExtendsPlanState> Tree<'a, T> {
    pub fn plan_state(self) -> Tree<'a, PlanState> {
        // SAFETY: the node begins with this struct.
        unsafe { Tree::new(self.as_ptr().cast()) }
    }
}

impl<'a, T: ExtendsScanState> Tree<'a, T> {
    pub fn scan_state(self) -> Tree<'a, ScanState> {
        // SAFETY: the node begins with this struct.
        unsafe { Tree::new(self.as_ptr().cast()) }
    }
}

// SAFETY: the struct begins with a `Plan`.
unsafe impl NodeStruct for pg_sys::Join {}

impl<'a> Tree<'a, pg_sys::Plan> {
    /// Returns the fields that all kinds of join have, if the node is one.
    pub fn as_join(self) -> Option<Tree<'a, pg_sys::Join>> {
        let is_join = matches!(self.tag(), NodeTag::T_NestLoop | NodeTag::T_HashJoin | NodeTag::T_MergeJoin);
        // SAFETY: these nodes begin with a `Join`.
        is_join.then(|| unsafe { Tree::new(self.as_ptr().cast()) })
    }
}

impl Field<pg_sys::Relation> for Rel<'_> {
    unsafe fn from_raw(raw: pg_sys::Relation) -> Self {
        // SAFETY: a relation stays open as long as the node that refers to it is valid.
        unsafe { Self::optional(raw) }.expect("the node has a relation")
    }
}

impl Field<*mut pg_sys::TupleTableSlot> for Slot<'_> {
    unsafe fn from_raw(raw: *mut pg_sys::TupleTableSlot) -> Self {
        // SAFETY: the executor frees its slots only as it ends.
        unsafe { Self::optional(raw) }.expect("the node has a slot")
    }
}

impl Field<pg_sys::Snapshot> for Snapshot<'_> {
    unsafe fn from_raw(raw: pg_sys::Snapshot) -> Self {
        // SAFETY: the executor keeps its snapshots registered until it ends.
        unsafe { Self::optional(raw) }.expect("the executor has a snapshot")
    }
}

impl Field<pg_sys::TupleDesc> for Descriptor<'_> {
    unsafe fn from_raw(raw: pg_sys::TupleDesc) -> Self {
        assert!(!raw.is_null(), "the node has a row type");
        // SAFETY: a descriptor in a valid node is valid.
        unsafe { Self::new(raw) }
    }
}

impl Field<pg_sys::MemoryContext> for Memory<'_> {
    unsafe fn from_raw(raw: pg_sys::MemoryContext) -> Self {
        // SAFETY: a context lives as long as the node that owns it.
        unsafe { Self::new(raw) }
    }
}
