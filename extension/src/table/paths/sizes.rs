//! Corrects the planner's estimates for a real table, whose size and statistics describe only its heap part.

use pgrx::{
    pg_guard,
    pg_sys::{self, PlannerInfo, RelOptInfo},
};

use super::costs::FEW_ROWS;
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
        let removed = rel.rows * (1.0 - share);
        let mut next: *mut RelOptInfo = rel;
        while let Some(rel) = next.as_mut() {
            (rel.rows, next) = (pg_sys::clamp_row_est(rel.rows - removed), rel.parent);
        }
        for path in paths.iter().map(|path| &mut **path).filter(|path| path.param_info.is_null()) {
            (path.startup_cost, path.total_cost) = (path.startup_cost * share, path.total_cost * share);
        }
    }
}
