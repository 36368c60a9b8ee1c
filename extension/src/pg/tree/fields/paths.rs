//! The fields of the planner's state and of its paths, from `pathnodes.h`.

use pgrx::pg_sys::{self, Oid};

use crate::pg::tree::{
    field::{Field, accessors},
    handle::Tree,
    list::{List, Set},
};

accessors! {
    IndexOptInfo {
        indexoid: Oid,
        pages: pg_sys::BlockNumber,
        tuples: f64,
        hypothetical: bool,
    }

    ParamPathInfo {
        ppi_rows: f64,
        ppi_clauses: List<'a, pg_sys::RestrictInfo>,
    }

    Path {
        pathtype: pg_sys::NodeTag,
        param_info: Option<Tree<'a, pg_sys::ParamPathInfo>>,
        rows: f64 => set_rows,
        startup_cost: f64 => set_startup_cost,
        total_cost: f64 => set_total_cost,
        pathkeys: List<'a, pg_sys::PathKey>,
    }

    PathTarget {
        exprs: List<'a>,
        width: i32,
    }

    PlannerGlobal {
        invalItems as inval_items: List<'a, pg_sys::PlanInvalItem>,
        relationOids as relation_oids: List<'a, Oid>,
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
    }

    RelOptInfo {
        reloptkind: pg_sys::RelOptKind::Type,
        relids: Set<'a>,
        rows: f64 => set_rows,
        consider_parallel: bool,
        reltarget: Tree<'a, pg_sys::PathTarget>,
        pathlist: List<'a, pg_sys::Path>,
        partial_pathlist: List<'a, pg_sys::Path>,
        lateral_relids: Set<'a>,
        relid: u32,
        indexlist: List<'a, pg_sys::IndexOptInfo>,
        pages: pg_sys::BlockNumber => set_pages,
        tuples: f64 => set_tuples,
        baserestrictinfo: List<'a, pg_sys::RestrictInfo>,
        joininfo: List<'a, pg_sys::RestrictInfo>,
        top_parent: Option<Tree<'a, pg_sys::RelOptInfo>>,
    }

    RestrictInfo {
        clause: Tree<'a>,
        is_pushed_down: bool,
        pseudoconstant: bool,
        clause_relids: Set<'a>,
    }
}
