//! Estimates the cost of reading and sending a heap table, and adds the semi-joins that lower it.

use coldfront_core::plan_choice::SENT_HOT_ROWS;
use pgrx::pg_sys;

use crate::{
    convert::target::Target,
    deparse::heap::{Heap, SMALL_HEAP_PAGES},
    pg::{planner, tree::Params},
    pushdown::root::PushedQuery,
};

/// The estimate of a join is less certain than that of a scan, so a semi-join must reduce the cost to this fraction.
const SEMI_JOIN_COST_MAX: f64 = 0.8;

/// No table of up to this size has too many rows to send.
const FEW_PAGES: u32 = 32_768;

/// Returns the cost of sending rows, in the planner's units.
pub fn of_sending(rows: f64, columns: usize) -> f64 {
    // SAFETY: the settings are plain variables of this process.
    rows * unsafe { pg_sys::cpu_tuple_cost + columns as f64 * pg_sys::cpu_operator_cost }
}

/// Returns the top node of a serial plan for the rows to send.
pub fn estimate(heap: &Heap, params: Params) -> pg_sys::Plan {
    let query = heap.query().as_ptr();
    // SAFETY: the query is a private copy. The boundary turns an ERROR of the planner into an unwinding panic.
    unsafe {
        *(*pg_sys::ffi::pg_guard_ffi_boundary(|| planner::call_next(query, c"".as_ptr(), 0, params.as_ptr()))).planTree
    }
}

/// Whether sending hot rows costs less than aggregating them in PostgreSQL. They can be many more than the statement needs,
/// because a condition that may fail is not applied before they are sent.
pub fn is_cheap(heap: &Heap, params: Params) -> bool {
    !heap.columns().iter().any(Target::is_printed)
        && (heap.pages <= FEW_PAGES || estimate(heap, params).plan_rows < SENT_HOT_ROWS.end)
}

pub fn add_semi_joins(pushed: &mut PushedQuery, params: Params) {
    let cost = |heap: &Heap| {
        let plan = estimate(heap, params);
        plan.total_cost + of_sending(plan.plan_rows, heap.columns().len())
    };
    for semi_join in &pushed.semi_joins {
        let heap = &mut pushed.heaps[semi_join.heap];
        // SAFETY: each condition was built for the table that it names.
        let reduced = unsafe { heap.with_semi_join(semi_join.condition) };
        if heap.pages > SMALL_HEAP_PAGES && cost(&reduced) < cost(heap) * SEMI_JOIN_COST_MAX {
            *heap = reduced;
        }
    }
}
