//! The fields of the planner's state and of its paths, from `pathnodes.h`.

use pgrx::pg_sys::{self, Oid};

use crate::pg::tree::{
    field::{Field, accessors},
    handle::Tree,
    list::{List, Set},
};

accessors! {
    CustomPath {
        flags: u32,
        custom_paths: List<'a, pg_sys::Path>,
        methods: *const pg_sys::CustomPathMethods,
    }

    IndexOptInfo {
        indexoid: Oid,
        pages: pg_sys::BlockNumber,
        tuples: f64 => set_tuples,
        hypothetical: bool => set_hypothetical,
        ncolumns: i32,
        nkeycolumns: i32,
        indexprs: List<'a>,
        indpred: List<'a>,
        predOK as pred_ok: bool,
        unique: bool,
        rel: Tree<'a, pg_sys::RelOptInfo>,
    }

    MinMaxAggInfo {
        target: Tree<'a>,
    }

    ParamPathInfo {
        ppi_rows: f64 => set_ppi_rows,
        ppi_clauses: List<'a, pg_sys::RestrictInfo>,
    }

    Path {
        pathtype: pg_sys::NodeTag,
        param_info: Option<Tree<'a, pg_sys::ParamPathInfo>>,
        rows: f64 => set_rows,
        startup_cost: f64 => set_startup_cost,
        total_cost: f64 => set_total_cost,
        pathkeys: List<'a, pg_sys::PathKey>,
        pathtarget: Tree<'a, pg_sys::PathTarget>,
    }

    PathTarget {
        exprs: List<'a>,
        width: i32,
        cost: pg_sys::QualCost,
    }

    PlanRowMark {
        rti: u32,
        strength: pg_sys::LockClauseStrength::Type,
        waitPolicy as wait_policy: pg_sys::LockWaitPolicy::Type,
    }

    PlannerGlobal {
        invalItems as inval_items: List<'a, pg_sys::PlanInvalItem>,
        subplans: List<'a, Option<pg_sys::Plan>>,
        subroots: List<'a, Option<pg_sys::PlannerInfo>>,
        transientPlan as transient_plan: bool => set_transient_plan,
    }

    PlannerInfo {
        /// A state that serves only for constant folding has none.
        parse: Option<Tree<'a, pg_sys::Query>>,
        glob: Option<Tree<'a, pg_sys::PlannerGlobal>>,
        query_level: u32,
        parent_root: Option<Tree<'a, pg_sys::PlannerInfo>>,
        all_baserels: Set<'a>,
        query_pathkeys: List<'a, pg_sys::PathKey>,
        tuple_fraction: f64,
        limit_tuples: f64,
        simple_rel_array_size: i32,
        plan_params: List<'a, pg_sys::PlannerParamItem>,
        join_info_list: List<'a, pg_sys::SpecialJoinInfo>,
        all_result_relids: Set<'a>,
        rowMarks as row_marks: List<'a, pg_sys::PlanRowMark>,
        minmax_aggs: List<'a, pg_sys::MinMaxAggInfo>,
        init_plans: List<'a, pg_sys::SubPlan>,
        processed_tlist: List<'a, pg_sys::TargetEntry>,
        append_rel_list: List<'a>,
    }

    PlannerParamItem {
        item: Tree<'a>,
        paramId as param_id: i32,
    }

    ProjectionPath {
        subpath: Tree<'a, pg_sys::Path>,
    }

    RelOptInfo {
        reloptkind: pg_sys::RelOptKind::Type,
        relids: Set<'a>,
        rows: f64 => set_rows,
        consider_parallel: bool,
        reltarget: Tree<'a, pg_sys::PathTarget>,
        pathlist: List<'a, pg_sys::Path> => set_pathlist,
        partial_pathlist: List<'a, pg_sys::Path>,
        lateral_relids: Set<'a>,
        relid: u32,
        indexlist: List<'a, pg_sys::IndexOptInfo>,
        pages: pg_sys::BlockNumber => set_pages,
        tuples: f64 => set_tuples,
        baserestrictinfo: List<'a, pg_sys::RestrictInfo>,
        joininfo: List<'a, pg_sys::RestrictInfo>,
        top_parent: Option<Tree<'a, pg_sys::RelOptInfo>>,
        top_parent_relids: Set<'a>,
        parent: Option<Tree<'a, pg_sys::RelOptInfo>>,
        ppilist: List<'a, pg_sys::ParamPathInfo>,
        cheapest_total_path: Option<Tree<'a, pg_sys::Path>>,
        rtekind: pg_sys::RTEKind::Type,
        max_attr: i16,
        statlist: List<'a, pg_sys::StatisticExtInfo>,
        userid: Oid,
    }

    RestrictInfo {
        clause: Tree<'a>,
        is_pushed_down: bool,
        pseudoconstant: bool,
        clause_relids: Set<'a>,
        mergeopfamilies: List<'a, Oid>,
        norm_selec: f64 => set_norm_selec,
    }

    SpecialJoinInfo {
        jointype: pg_sys::JoinType::Type,
        syn_righthand: Set<'a>,
    }

    StatisticExtInfo {
        inherit: bool,
        kind as statistics_kind: u8,
        keys: Set<'a>,
        exprs: List<'a>,
    }

    SupportRequestSimplify {
        fcall: Tree<'a, pg_sys::FuncExpr>,
    }
}
