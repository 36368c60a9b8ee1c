//! The fields of finished plans.

use std::ffi::CStr;

use pgrx::pg_sys::{self};

use crate::pg::tree::{
    field::{Field, accessors},
    handle::Tree,
    list::{List, Set},
};

impl Tree<'_, pg_sys::Plan> {
    /// Returns the range table index of the relation, if the node is a scan of exactly one.
    pub fn scanned_entry(self) -> Option<pg_sys::Index> {
        use pg_sys::NodeTag::*;
        let is_scan = matches!(
            self.tag(),
            T_SeqScan
                | T_SampleScan
                | T_IndexScan
                | T_IndexOnlyScan
                | T_BitmapHeapScan
                | T_TidScan
                | T_TidRangeScan
                | T_ForeignScan
                | T_CustomScan
        );
        // SAFETY: the structs of these nodes begin with `Scan`.
        is_scan.then(|| unsafe { (*self.as_ptr().cast::<pg_sys::Scan>()).scanrelid }).filter(|index| *index > 0)
    }
}

impl<'a> Tree<'a, pg_sys::CustomScan> {
    /// Returns the name of the implementation, which EXPLAIN shows.
    pub fn provider(self) -> &'a CStr {
        // SAFETY: a valid node points to its methods, which have a name.
        unsafe { CStr::from_ptr((*(*self.as_ptr()).methods).CustomName) }
    }
}

accessors! {
    Append {
        appendplans: List<'a, pg_sys::Plan>,
    }

    BitmapHeapScan {
        bitmapqualorig: List<'a>,
    }

    CustomScan {
        custom_plans: List<'a, pg_sys::Plan>,
        custom_relids: Set<'a>,
        custom_exprs: List<'a>,
        custom_private: List<'a>,
    }

    ForeignScan {
        fdw_recheck_quals: List<'a>,
        fdw_exprs: List<'a>,
        fdw_private: List<'a>,
        fs_base_relids: Set<'a>,
    }

    FunctionScan {
        functions: List<'a, pg_sys::RangeTblFunction>,
    }

    Gather {
        num_workers: i32,
    }

    HashJoin {
        hashclauses: List<'a, pg_sys::OpExpr>,
    }

    IndexScan {
        indexqualorig: List<'a>,
    }

    Join {
        jointype: pg_sys::JoinType::Type,
        joinqual: List<'a>,
    }

    Limit {
        limitOffset as limit_offset: Option<Tree<'a>>,
        limitCount as limit_count: Option<Tree<'a>>,
    }

    MergeAppend {
        mergeplans: List<'a, pg_sys::Plan>,
    }

    MergeJoin {
        mergeclauses: List<'a, pg_sys::OpExpr>,
    }

    ModifyTable {
        /// Each result relation has a list of expressions.
        returningLists as returning_lists: List<'a, Option<pg_sys::Node>>,
        /// Each result relation of an UPDATE has a list of integers.
        updateColnosLists as update_colnos_lists: List<'a, Option<pg_sys::Node>>,
    }

    NestLoop {
        nestParams as nest_params: List<'a, pg_sys::NestLoopParam>,
    }

    NestLoopParam {
        paramno: i32,
        paramval: Tree<'a>,
    }

    Plan {
        startup_cost: f64 => set_startup_cost,
        total_cost: f64 => set_total_cost,
        plan_rows: f64 => set_plan_rows,
        targetlist: List<'a, pg_sys::TargetEntry>,
        qual: List<'a>,
        lefttree: Option<Tree<'a, pg_sys::Plan>>,
        righttree: Option<Tree<'a, pg_sys::Plan>>,
        parallel_aware: bool,
        extParam as ext_param: Set<'a>,
    }

    PlanInvalItem {
        cacheId as cache_id: i32,
        hashValue as hash_value: u32,
    }

    PlannedStmt {
        commandType as command_type: pg_sys::CmdType::Type,
        planTree as plan_tree: Option<Tree<'a, pg_sys::Plan>>,
        rtable: List<'a, pg_sys::RangeTblEntry>,
        permInfos as perm_infos: List<'a, pg_sys::RTEPermissionInfo>,
        subplans: List<'a, Option<pg_sys::Plan>>,
        relationOids as relation_oids: List<'a, pg_sys::Oid>,
        invalItems as inval_items: List<'a, pg_sys::PlanInvalItem>,
        utilityStmt as utility_stmt: Option<Tree<'a>>,
        hasModifyingCTE as has_modifying_cte: bool,
    }

    SubPlan {
        subLinkType as sub_link_type: pg_sys::SubLinkType::Type,
        plan_id: i32,
        setParam as set_param: List<'a, i32>,
        parParam as par_param: List<'a, i32>,
        args: List<'a>,
    }

    SubqueryScan {
        subplan: Tree<'a, pg_sys::Plan>,
    }

    TidScan {
        tidquals: List<'a>,
    }

    ValuesScan {
        values_lists: List<'a>,
    }
}
