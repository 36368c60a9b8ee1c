//! Cursors that are declared with neither SCROLL nor NO SCROLL.
//!
//! PostgreSQL lets such a cursor move backward if its plan can, as a scan or a sort of a heap table does. The engine's
//! streams only move forward, so the rows that were fetched have to be stored.

use pgrx::{pg_guard, pg_sys};

use crate::pg::{node, tree::Tree};

/// A result that is estimated to be larger is not stored, because the export of a large table would fill the disk.
const STORED_BYTES_MAX: f64 = 256.0 * 1024.0 * 1024.0;

/// Whether the planner's options are those of a cursor whose plan decides if it can scroll.
pub fn is_undecided(options: i32) -> bool {
    let relevant = pg_sys::CURSOR_OPT_FAST_PLAN | pg_sys::CURSOR_OPT_SCROLL | pg_sys::CURSOR_OPT_NO_SCROLL;
    options as u32 & relevant == pg_sys::CURSOR_OPT_FAST_PLAN
}

/// Whether the plan of a query for a heap table would be a scan or a sort.
pub fn would_scroll_on_heap(query: Tree<pg_sys::Query>) -> bool {
    let from = query.join_items();
    let is_scan = !query.has_aggs() && from.len() <= 1 && from.iter().all(|item| !item.is::<pg_sys::JoinExpr>());
    !super::may_recheck(query) && (is_scan || !query.sort_clause().is_empty())
}

#[pg_guard]
pub extern "C-unwind" fn reads_cold(query: Tree<pg_sys::Query>) -> bool {
    super::reads_cold(query)
}

#[pg_guard]
pub extern "C-unwind" fn allow_scrolling(planned: Tree<pg_sys::PlannedStmt>) {
    let planned = planned.as_ptr();
    // SAFETY: the plan is complete. A Material node does not project, so its target list only describes the columns of
    // its input.
    unsafe {
        let plan = (*planned).planTree;
        if pg_sys::ExecSupportsBackwardScan(plan)
            || (*plan).plan_rows * f64::from((*plan).plan_width) > STORED_BYTES_MAX
        {
            return;
        }
        let material = pg_sys::materialize_finished_plan(plan);
        (*material).targetlist =
            node::list(node::members::<pg_sys::TargetEntry>((*plan).targetlist).into_iter().map(|entry| {
                let column = pg_sys::flatCopyTargetEntry(entry);
                (*column).expr = pg_sys::makeVarFromTargetEntry(pg_sys::OUTER_VAR, entry).cast();
                column
            }));
        (*planned).planTree = material;
    }
}
