//! Corrects the planner's estimates for a real table, whose size and statistics describe only its heap part.

use pgrx::{
    pg_guard,
    pg_sys::{self, PlannerInfo, RelOptInfo},
};

use super::{costs::FEW_ROWS, statistics};
use crate::{
    catalog::real_tables,
    deparse::table_rows,
    fdw::estimate,
    pg::{catalog, node},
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
        let lake = lake.filter(|lake| !lake.is_empty_tier() && lake.first_pass_cutoff().is_none());
        let Some(rows) = lake.and_then(|lake| estimate::table_rows(&lake.cold.table)) else { return };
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
pub unsafe fn remove_cold_rows(rel: &mut RelOptInfo, lake: &Lake, paths: &[*mut pg_sys::Path]) {
    // Conditions on keys select as many rows in a table of any size.
    if lake.keeps_hot_rows && rel.rows <= FEW_ROWS {
        return;
    }
    let share = (1.0 - estimate::table_rows(&lake.cold.table).unwrap_or(0.0) / rel.tuples.max(1.0)).max(0.0);
    // SAFETY: the parents and the paths are nodes of the same planner run.
    unsafe {
        set_rows(rel, rel.rows * share);
        for path in paths.iter().map(|path| &mut **path).filter(|path| path.param_info.is_null()) {
            (path.startup_cost, path.total_cost) = (path.startup_cost * share, path.total_cost * share);
        }
    }
}

/// Estimates the rows of a table that is tiered by rows from the statistics of each tier. PostgreSQL has applied those of the
/// hot rows to all, so it expects a single row for any period before the cutoff, and for any value that only old rows have.
///
/// # Safety
/// `rel` is the table's relation in this planner run, and joins have not been estimated yet.
pub unsafe fn estimate_each_tier(root: *mut PlannerInfo, rel: *mut RelOptInfo, lake: &Lake) {
    // SAFETY: the restrictions belong to the relation, whose fields have their former values again at the end.
    unsafe {
        let (relid, tuples, indexes) = ((*rel).relid, (*rel).tuples, (*rel).indexlist);
        let conditions = node::members(pg_sys::extract_actual_clauses((*rel).baserestrictinfo, false));
        // Only leakproof operators may see the statistics of cold rows. For others, those of the hot rows beat a default.
        let (by_tier, shared): (Vec<_>, Vec<_>) = conditions
            .into_iter()
            .partition(|it| !pg_sys::contain_leaked_vars(*it) && statistics::are_known(root, relid, *it));
        let is_informed = !by_tier.is_empty() && lake.first_pass_cutoff().is_none();
        let Some(cold) = is_informed.then(|| estimate::table_rows(&lake.cold.table)).flatten() else { return };
        let (hot, shared) = ((tuples - cold).max(0.0), statistics::share(root, relid, &shared));
        // A number of distinct values may be stored as a fraction of the rows.
        (*rel).tuples = hot;
        let hot_rows = hot * statistics::share(root, relid, &by_tier);
        (*rel).tuples = cold;
        // PostgreSQL replaces both ends of a histogram with those of an index, which has only the hot rows. That accounts
        // for the rows that have moved since the last sample, but it hides the oldest ones.
        let with_newest = statistics::cold_share(root, relid, &by_tier);
        (*rel).indexlist = std::ptr::null_mut();
        let cold_rows = cold * with_newest.max(statistics::cold_share(root, relid, &by_tier));
        ((*rel).tuples, (*rel).indexlist) = (tuples, indexes);
        set_rows(rel, (hot_rows + cold_rows) * shared);
        // The same mistake has entered the rows that the inner side of a nested loop returns for each outer row.
        for parameters in node::members::<pg_sys::ParamPathInfo>((*rel).ppilist) {
            let joins = node::members(pg_sys::extract_actual_clauses((*parameters).ppi_clauses, false));
            (*parameters).ppi_rows = pg_sys::clamp_row_est((*rel).rows * statistics::share(root, relid, &joins));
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
