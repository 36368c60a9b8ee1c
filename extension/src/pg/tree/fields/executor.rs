//! The fields of the executor's state, from `execnodes.h`. [`crate::pg::executor`] has the operations on it.

use pgrx::pg_sys;

use crate::pg::{
    handles::{Descriptor, Rel, Slot, Snapshot},
    memory::Memory,
    tree::{
        field::{Field, accessors},
        handle::Tree,
        list::List,
    },
};

accessors! {
    AppendState {
        appendplans: *mut *mut pg_sys::PlanState,
        as_nplans: i32,
    }

    CteScanState {
        cteplanstate: Option<Tree<'a, pg_sys::PlanState>>,
    }

    CustomScanState {
        methods: *const pg_sys::CustomExecMethods,
        custom_ps: List<'a, pg_sys::PlanState>,
    }

    EState {
        es_auxmodifytables as auxiliary_writers: List<'a, pg_sys::ModifyTableState>,
        es_opened_result_relations as opened_result_relations: List<'a, pg_sys::ResultRelInfo>,
        es_snapshot as snapshot: Snapshot<'a>,
        es_crosscheck_snapshot as crosscheck_snapshot: Option<Snapshot<'a>>,
        es_query_cxt as memory: Memory<'a>,
        es_plannedstmt as statement: Option<Tree<'a, pg_sys::PlannedStmt>>,
        es_range_table as range_table: List<'a, pg_sys::RangeTblEntry>,
        es_subplanstates as subplan_states: List<'a, Option<pg_sys::PlanState>>,
        es_param_list_info as parameters: pg_sys::ParamListInfo,
        es_epq_active as epq_active: *mut pg_sys::EPQState,
        es_top_eflags as top_eflags: i32,
        es_instrument as instrument: i32,
        es_output_cid as output_cid: u32,
        es_processed as processed: u64 => set_processed,
    }

    ExprContext {
        ecxt_per_tuple_memory as row_memory: Memory<'a>,
    }

    IndexInfo {
        ii_Expressions as expressions: List<'a>,
        ii_Predicate as predicate: List<'a>,
        ii_Concurrent as is_concurrent: bool,
    }

    LimitState {
        offset: i64,
        count: i64,
        noCount as has_no_count: bool,
        /// The number of rows that the child has returned in the current scan.
        position: i64,
    }

    MergeAppendState {
        mergeplans: *mut *mut pg_sys::PlanState,
        ms_nplans: i32,
    }

    ModifyTableState {
        operation: pg_sys::CmdType::Type,
        /// This is the first element of an array, which is never empty.
        resultRelInfo as first_target: Tree<'a, pg_sys::ResultRelInfo>,
        rootResultRelInfo as root_target: Tree<'a, pg_sys::ResultRelInfo>,
        canSetTag as can_set_tag: bool,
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

    ResultRelInfo {
        ri_RelationDesc as relation: Rel<'a>,
    }

    ScanState {
        ss_currentRelation as relation: Option<Rel<'a>>,
        ss_ScanTupleSlot as slot: Slot<'a>,
    }

    TidScanState {
        tss_isCurrentOf as is_current_of: bool,
    }
}
