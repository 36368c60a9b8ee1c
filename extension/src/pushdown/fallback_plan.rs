//! Chooses between sending heap rows to the engine and joining them in PostgreSQL.
//!
//! The local plan is considered only if many heap rows would be sent.

use pgrx::pg_sys::{self, NodeTag as Tag};

use super::heap_rows::{HeapRows, costs};
use crate::{
    deparse::heap::{Heap, SMALL_HEAP_PAGES},
    pg::node,
};

const ROWS_PER_HEAP_PAGE: f64 = 32.0;

/// The local plan wins if it reads fewer rows than this for each page that it avoids sending. Scan estimates are used
/// because they are fairly reliable, whereas the cost of joins can be greatly underestimated.
const ROWS_PER_PAGE: f64 = 5.0;

/// Up to this size (64 MiB), sending is cheap enough to be worth any join that it may save.
const MODERATE_PAGES: u32 = 8192;
/// Sending a page takes about as long as fetching and processing this many cold rows.
const COLD_ROWS_PER_PAGE: f64 = 10.0;

/// A request to the engine, which costs 1000, takes about as long as sending 250 pages.
const REQUEST_COST_PER_PAGE: f64 = 4.0;

/// Whether the local plan is cheaper than sending this many pages. `saves_join` says that the engine needs them for a join.
///
/// # Safety
/// `local` is a valid plan.
pub unsafe fn is_better(local: *mut pg_sys::PlannedStmt, pages: u32, saves_join: bool) -> bool {
    // SAFETY: `local` is a valid plan, which is only read.
    unsafe {
        let scans = scans(local);
        let rows_read = |is_counted: fn(Tag) -> bool| -> f64 {
            scans.iter().filter(|scan| is_counted(scan.type_)).map(|scan| total_rows(scan)).sum()
        };
        // The plan's cost includes every execution of a scan that depends on outer rows, but its row count does not.
        let repeats_requests = scans.iter().any(|scan| scan.type_ == Tag::T_ForeignScan && !scan.extParam.is_null());
        if repeats_requests && (*(*local).planTree).total_cost > f64::from(pages) * REQUEST_COST_PER_PAGE {
            return false;
        }
        match saves_join && pages <= MODERATE_PAGES {
            true => f64::from(pages) * ROWS_PER_PAGE > rows_read(|_| true),
            false => {
                f64::from(pages) * COLD_ROWS_PER_PAGE
                    > rows_read(|tag| matches!(tag, Tag::T_ForeignScan | Tag::T_CustomScan))
            }
        }
    }
}

/// Whether heap tables have grown so much that a cached plan should no longer send them.
pub fn has_outgrown(heaps: &[HeapRows]) -> bool {
    let total = |pages: fn(&HeapRows) -> u32| heaps.iter().map(pages).fold(0, u32::saturating_add);
    total(HeapRows::pages) > MODERATE_PAGES.max(total(|heap| heap.planned_pages).saturating_mul(2))
}

/// Returns the number of pages that the rows to send would fill.
///
/// # Safety
/// `params` are those of the statement that is being planned.
pub unsafe fn pages_to_send(heap: &Heap, params: pg_sys::ParamListInfo) -> u32 {
    if heap.pages <= SMALL_HEAP_PAGES || !heap.is_filtered() {
        return heap.pages;
    }
    // SAFETY: the parameters are passed on unchanged.
    let rows = unsafe { costs::estimate(heap, params) }.plan_rows;
    // A join may select few rows of a large table by an index, so the local plan is always considered.
    heap.pages.min((rows / ROWS_PER_HEAP_PAGE) as u32).max(SMALL_HEAP_PAGES + 1)
}

/// The estimate of a parallel scan is that of one process.
fn total_rows(scan: &pg_sys::Plan) -> f64 {
    // SAFETY: the setting is a plain variable of this process.
    let workers = if scan.parallel_aware { unsafe { pg_sys::max_parallel_workers_per_gather } } else { 0 };
    scan.plan_rows * f64::from(workers + 1)
}

/// Returns the leaves of a plan.
unsafe fn scans<'a>(planned: *mut pg_sys::PlannedStmt) -> Vec<&'a pg_sys::Plan> {
    // SAFETY: all nodes belong to a valid plan, and tags are checked before the casts.
    unsafe {
        let mut open = node::members::<pg_sys::Plan>((*planned).subplans);
        open.push((*planned).planTree);
        let mut leaves = Vec::new();
        while let Some(plan) = open.pop() {
            if plan.is_null() {
                continue;
            }
            let known = open.len();
            open.extend([(*plan).lefttree, (*plan).righttree].into_iter().filter(|below| !below.is_null()));
            match (*plan).type_ {
                Tag::T_Append => {
                    open.extend(node::members::<pg_sys::Plan>((*plan.cast::<pg_sys::Append>()).appendplans))
                }
                Tag::T_MergeAppend => {
                    open.extend(node::members::<pg_sys::Plan>((*plan.cast::<pg_sys::MergeAppend>()).mergeplans));
                }
                Tag::T_SubqueryScan => open.push((*plan.cast::<pg_sys::SubqueryScan>()).subplan),
                _ => {}
            }
            if open.len() == known {
                leaves.push(&*plan);
            }
        }
        leaves
    }
}
