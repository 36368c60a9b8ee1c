//! Corrects the planner's estimates for a real table, whose size and statistics describe only its heap part.
//!
//! A table with a hundred million cold rows can have an empty heap part. The planner would take it for tiny, and might
//! scan it once for each row of another table. [`add_cold_rows`] prevents that as soon as the planner opens the table.
//! When the conditions are known, the estimate is refined: the cold rows are subtracted again if the conditions exclude
//! them, and otherwise each tier is estimated with its own statistics.

use pgrx::{
    pg_guard,
    pg_sys::{self, PlannerInfo, RelOptInfo},
};

use super::{
    costs::FEW_ROWS,
    statistics::{
        self,
        scope::{Rows, Scope},
    },
};
use crate::{
    catalog::real_tables,
    deparse::table_rows,
    fdw::estimate,
    pg::{catalog, config, node},
    table::lake::Lake,
};

const ROWS_PER_PAGE: f64 = 100.0;

/// Adds the cold rows to the size of a real table.
#[pg_guard]
pub unsafe extern "C-unwind" fn add_cold_rows(root: *mut PlannerInfo, relation: pg_sys::Oid, rel: *mut RelOptInfo) {
    // SAFETY: the planner has locked the relation and has just filled `rel`, whose index list holds IndexOptInfo nodes.
    unsafe {
        let statement = &*(*root).parse;
        // The target of an INSERT is not scanned, and must not need the engine.
        if statement.commandType == pg_sys::CmdType::CMD_INSERT
            && statement.resultRelation as pg_sys::Index == (*rel).relid
        {
            return;
        }
        if table_rows::has_only_hot_rows(&**(*root).simple_rte_array.add((*rel).relid as usize)) {
            return;
        }
        // An index build asks too, and needs no cold rows. A scan reports the error itself.
        let lake = catalog::with_relation(relation, pg_sys::NoLock, |table| {
            real_tables::is_real(table).then(|| Lake::of(table).ok().flatten()).flatten()
        });
        let lake = lake.filter(|lake| !lake.is_empty_tier() && !lake.is_hidden);
        let Some(rows) = lake.as_ref().and_then(|lake| estimate::table_rows(&lake.cold.table)) else { return };
        // PostgreSQL assumes ten pages for a heap that has never been vacuumed, and autovacuum does not visit an empty one.
        if let Some(lake) = lake.filter(|lake| !lake.keeps_hot_rows && catalog::analyzed_rows(lake.foreign_table) > 0.0)
        {
            (*rel).tuples = estimate::undrained_rows(lake.delta);
        }
        (*rel).tuples += rows;
        (*rel).pages = (*rel).pages.saturating_add((rows / ROWS_PER_PAGE) as u32);
        for index in node::members::<pg_sys::IndexOptInfo>((*rel).indexlist) {
            (*index).tuples += rows;
        }
    }
}

/// Removes the cold rows again, once the conditions are known to exclude them. Joins have not been estimated yet.
///
/// # Safety
/// The paths are PostgreSQL's own for `rel`.
pub unsafe fn remove_cold_rows(root: *mut PlannerInfo, rel: *mut RelOptInfo, lake: &Lake, paths: &[*mut pg_sys::Path]) {
    // SAFETY: the restrictions, the parents and the paths are nodes of the same planner run.
    unsafe {
        let before = (*rel).rows;
        if lake.keeps_hot_rows && before <= 1.0 {
            return;
        }
        let heap_rows = ((*rel).tuples - estimate::table_rows(&lake.cold.table).unwrap_or(0.0)).max(0.0);
        // An equality on a key selects as many rows in a table of any size. The other estimates are cached, and still right.
        for condition in node::members::<pg_sys::RestrictInfo>((*rel).baserestrictinfo) {
            if !(*condition).mergeopfamilies.is_null() || (*(*condition).clause).type_ != pg_sys::NodeTag::T_OpExpr {
                (*condition).norm_selec = -1.0;
            }
        }
        let selectivity = config::with_value(&raw mut (*rel).tuples, heap_rows, || {
            let join = pg_sys::JoinType::JOIN_INNER;
            pg_sys::clauselist_selectivity(root, (*rel).baserestrictinfo, 0, join, std::ptr::null_mut())
        });
        set_rows(rel, heap_rows * selectivity);
        estimate_inner_sides(root, rel);
        if !lake.keeps_hot_rows || before > FEW_ROWS {
            let share = heap_rows / (*rel).tuples.max(1.0);
            for path in paths.iter().map(|path| &mut **path).filter(|path| path.param_info.is_null()) {
                (path.startup_cost, path.total_cost) = (path.startup_cost * share, path.total_cost * share);
            }
        }
    }
}

/// Estimates the rows of a real table from the statistics of each tier. PostgreSQL has applied what it knows of the heap part
/// to all rows, so it may expect a single row for any past period, and for any value that only old rows have.
///
/// # Safety
/// `rel` is the table's relation in this planner run, and joins have not been estimated yet.
pub unsafe fn estimate_each_tier(root: *mut PlannerInfo, rel: *mut RelOptInfo, lake: &Lake) {
    if lake.is_hidden || catalog::analyzed_rows(lake.foreign_table) == 0.0 {
        return;
    }
    // SAFETY: the restrictions belong to the relation.
    unsafe {
        let conditions = node::members(pg_sys::extract_actual_clauses((*rel).baserestrictinfo, false));
        let share = |tier| statistics::share_in(Scope::summand(tier), root, (*rel).relid, &conditions);
        let rows = if lake.keeps_hot_rows {
            let Some(cold) = estimate::table_rows(&lake.cold.table) else { return };
            ((*rel).tuples - cold).max(0.0) * share(Rows::Hot) + cold * share(Rows::Cold)
        } else {
            (*rel).tuples * share(Rows::Cold)
        };
        set_rows(rel, rows);
        estimate_inner_sides(root, rel);
    }
}

/// Corrects the rows that the inner side of a nested loop returns for each outer row.
unsafe fn estimate_inner_sides(root: *mut PlannerInfo, rel: *mut RelOptInfo) {
    // SAFETY: the list holds ParamPathInfo nodes, whose clauses join the relation with others.
    unsafe {
        for parameters in node::members::<pg_sys::ParamPathInfo>((*rel).ppilist) {
            let joins = node::members(pg_sys::extract_actual_clauses((*parameters).ppi_clauses, false));
            let share = statistics::share_in(Scope::only(Rows::All), root, (*rel).relid, &joins);
            (*parameters).ppi_rows = pg_sys::clamp_row_est((*rel).rows * share);
        }
    }
}

/// Corrects the estimate of a relation, and the sums of the partitioned tables above it.
unsafe fn set_rows(rel: *mut RelOptInfo, rows: f64) {
    // SAFETY: the relation and its parents are nodes of the same planner run.
    unsafe {
        let (added, mut next) = (rows - (*rel).rows, rel);
        while let Some(rel) = next.as_mut() {
            (rel.rows, next) = (pg_sys::clamp_row_est(rel.rows + added), rel.parent);
        }
    }
}
