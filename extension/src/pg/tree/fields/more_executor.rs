//! The fields of the executor's state, from `execnodes.h`. [`crate::pg::executor`] has the operations on it.

use pgrx::pg_sys::{self, NodeTag, PlanState, ScanState};

use crate::pg::{
    handles::{Descriptor, Rel, Slot, Snapshot},
    memory::Memory,
    node_tags::{Tagged, tagged},
    tree::{
        field::{Field, accessors},
        handle::{NodeStruct, Tree},
        list::List,
    },
};

tagged! {
    AppendState: T_AppendState,
    CteScanState: T_CteScanState,
    EState: T_EState,
    ExprContext: T_ExprContext,
    HashJoin: T_HashJoin,
    IndexScan: T_IndexScan,
    MergeAppendState: T_MergeAppendState,
    MergeJoin: T_MergeJoin,
    NestLoop: T_NestLoop,
    NestLoopParam: T_NestLoopParam,
    NestLoopState: T_NestLoopState,
}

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

accessors! {
    EState {
        es_snapshot as snapshot: Snapshot<'a>,
        es_crosscheck_snapshot as crosscheck_snapshot: Option<Snapshot<'a>>,
        es_query_cxt as memory: Memory<'a>,
        es_plannedstmt as statement: Option<Tree<'a, pg_sys::PlannedStmt>>,
        es_range_table as range_table: List<'a, pg_sys::RangeTblEntry>,
        es_subplanstates as subplan_states: List<'a, Option<pg_sys::PlanState>>,
        es_param_list_info as parameters: pg_sys::ParamListInfo,
        es_epq_active as epq_active: *mut pg_sys::EPQState,
        es_top_eflags as top_eflags: i32,
        es_output_cid as output_cid: u32,
        es_processed as processed: u64 => set_processed,
    }

    ExprContext {
        ecxt_per_tuple_memory as row_memory: Memory<'a>,
    }

    PlanState {
        plan: Tree<'a, pg_sys::Plan>,
        state as estate: Tree<'a, pg_sys::EState>,
        lefttree: Option<Tree<'a, pg_sys::PlanState>>,
        righttree: Option<Tree<'a, pg_sys::PlanState>>,
        qual: *mut pg_sys::ExprState,
        /// Scans and joins have one, but not every other node.
        ps_ExprContext as context: Tree<'a, pg_sys::ExprContext>,
        ps_ResultTupleDesc as result_descriptor: Descriptor<'a>,
        ExecProcNodeReal as function: pg_sys::ExecProcNodeMtd,
    }

    ScanState {
        ss_currentRelation as relation: Option<Rel<'a>>,
        ss_ScanTupleSlot as slot: Slot<'a>,
    }

    AppendState {
        appendplans: *mut *mut pg_sys::PlanState,
        as_nplans: i32,
    }

    MergeAppendState {
        mergeplans: *mut *mut pg_sys::PlanState,
        ms_nplans: i32,
    }

    CteScanState {
        cteplanstate: Option<Tree<'a, pg_sys::PlanState>>,
    }

    CustomScanState {
        methods: *const pg_sys::CustomExecMethods,
    }

    ForeignScan {
        fdw_exprs: List<'a>,
        fdw_private: List<'a>,
    }

    CustomScan {
        custom_plans: List<'a, pg_sys::Plan>,
    }

    BitmapHeapScan {
        bitmapqualorig: List<'a>,
    }

    IndexScan {
        indexqualorig: List<'a>,
    }

    ValuesScan {
        values_lists: List<'a>,
    }

    Join {
        jointype: pg_sys::JoinType::Type,
        joinqual: List<'a>,
    }

    HashJoin {
        hashclauses: List<'a, pg_sys::OpExpr>,
    }

    MergeJoin {
        mergeclauses: List<'a, pg_sys::OpExpr>,
    }

    NestLoop {
        nestParams as nest_params: List<'a, pg_sys::NestLoopParam>,
    }

    NestLoopParam {
        paramno: i32,
        paramval: Tree<'a>,
    }
}
