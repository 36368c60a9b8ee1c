//! The fields of finished plans.

use pgrx::pg_sys::{self, Oid};

use crate::pg::tree::{
    field::{Field, accessors},
    handle::Tree,
    list::List,
};

accessors! {
    Plan {
        startup_cost: f64 => set_startup_cost,
        total_cost: f64 => set_total_cost,
        plan_rows: f64 => set_plan_rows,
        targetlist: List<'a, pg_sys::TargetEntry>,
        qual: List<'a>,
        lefttree: Option<Tree<'a, pg_sys::Plan>>,
        righttree: Option<Tree<'a, pg_sys::Plan>>,
    }

    PlannedStmt {
        commandType as command_type: pg_sys::CmdType::Type,
        planTree as plan_tree: Option<Tree<'a, pg_sys::Plan>>,
        rtable: List<'a, pg_sys::RangeTblEntry>,
        permInfos as perm_infos: List<'a, pg_sys::RTEPermissionInfo>,
        subplans: List<'a, Option<pg_sys::Plan>>,
        relationOids as relation_oids: List<'a, Oid>,
        invalItems as inval_items: List<'a, pg_sys::PlanInvalItem>,
        utilityStmt as utility_stmt: Option<Tree<'a>>,
    }

    SubPlan {
        subLinkType as sub_link_type: pg_sys::SubLinkType::Type,
        plan_id: i32,
        setParam as set_param: List<'a, i32>,
    }
}
