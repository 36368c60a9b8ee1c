//! Tells whether a plan is short, and needs at most a few rows of the lake.

use std::cell::Cell;

use pgrx::pg_sys;

use crate::fdw::QUERY_COST;

/// Pushdown and parallel scans cannot make a plan of this cost much faster.
const SHORT_PLAN_COST: f64 = 5.0 * QUERY_COST;
/// What pushdown would spend on each row of a table that an index serves instead.
const PUSHED_ROW_COST: f64 = 0.005;
/// A table of this size may be scanned to supply the keys for an index of a larger one.
const SMALL_TABLE_ROWS: f64 = 10_000.0;

/// Totals of the scans that this process has planned.
#[derive(Clone, Copy, Default)]
pub struct ShortPlan {
    scans: u64,
    pages: u64,
    small_lake_scans: u64,
    lake_scans: u64,
    /// The rows of the tables that are read through an index.
    indexed_rows: f64,
}

thread_local! {
    static PLANNED: Cell<ShortPlan> = Cell::default();
}

impl ShortPlan {
    /// Call this before the statement is planned.
    pub fn expect() -> Self {
        PLANNED.get()
    }

    /// Counts the scan of a table with `tuples` rows. A page is the only relation of its query.
    pub fn count(tuples: f64, is_page: bool, scans_lake: bool, has_index: bool) {
        let mut totals = PLANNED.get();
        totals.scans += 1;
        totals.pages += u64::from(is_page);
        match scans_lake {
            true if tuples <= SMALL_TABLE_ROWS => totals.small_lake_scans += 1,
            true => totals.lake_scans += 1,
            false if has_index => totals.indexed_rows += tuples.round(),
            false => {}
        }
        PLANNED.set(totals);
    }

    /// # Safety
    /// The plan is valid.
    pub unsafe fn is_met_by(self, planned: *mut pg_sys::PlannedStmt) -> bool {
        let now = PLANNED.get();
        let (pages, small_scans) = (now.pages - self.pages, now.small_lake_scans - self.small_lake_scans);
        let indexed_rows = now.indexed_rows - self.indexed_rows;
        // SAFETY: the plan is valid.
        let (cost, is_parallel) = unsafe { ((*(*planned).planTree).total_cost, (*planned).parallelModeNeeded) };
        now.lake_scans == self.lake_scans
            && (small_scans == 0 || indexed_rows > SMALL_TABLE_ROWS)
            && !is_parallel
            && (cost < SHORT_PLAN_COST + indexed_rows * PUSHED_ROW_COST
                || (pages > 0 && pages + small_scans == now.scans - self.scans))
    }
}
