//! Chooses between sending heap rows to the engine and joining them in PostgreSQL.
//!
//! The local plan is considered only if many heap rows would be sent.

use pgrx::pg_sys::{self, NodeTag as Tag};

use super::heap_rows::{HeapRows, costs};
use crate::{
    deparse::heap::{Heap, SMALL_HEAP_PAGES},
    pg::{
        process,
        tree::{Params, Tree},
    },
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
pub fn is_better(local: Tree<pg_sys::PlannedStmt>, pages: u32, saves_join: bool) -> bool {
    let scans = scans(local);
    let rows_read = |is_counted: fn(Tag) -> bool| -> f64 {
        scans.iter().filter(|scan| is_counted(scan.tag())).map(|scan| total_rows(*scan)).sum()
    };
    // The plan's cost includes every execution of a scan that depends on outer rows, but its row count does not.
    let repeats_requests = scans.iter().any(|scan| scan.tag() == Tag::T_ForeignScan && !scan.ext_param().is_empty());
    if repeats_requests
        && local.plan_tree().is_some_and(|top| top.total_cost() > f64::from(pages) * REQUEST_COST_PER_PAGE)
    {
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

/// Whether heap tables have grown so much that a cached plan should no longer send them.
pub fn has_outgrown(heaps: &[HeapRows]) -> bool {
    let total = |pages: fn(&HeapRows) -> u32| heaps.iter().map(pages).fold(0, u32::saturating_add);
    total(HeapRows::pages) > MODERATE_PAGES.max(total(|heap| heap.planned_pages).saturating_mul(2))
}

/// Returns the number of pages that the rows to send would fill.
pub fn pages_to_send(heap: &Heap, params: Params) -> u32 {
    if heap.pages <= SMALL_HEAP_PAGES || !heap.is_filtered() {
        return heap.pages;
    }
    let rows = costs::estimate(heap, params).plan_rows;
    // A join may select few rows of a large table by an index, so the local plan is always considered.
    heap.pages.min((rows / ROWS_PER_HEAP_PAGE) as u32).max(SMALL_HEAP_PAGES + 1)
}

/// The estimate of a parallel scan is that of one process.
fn total_rows(scan: Tree<pg_sys::Plan>) -> f64 {
    let workers = if scan.parallel_aware() { process::workers_per_gather() } else { 0 };
    scan.plan_rows() * f64::from(workers + 1)
}

/// Returns the leaves of a plan.
fn scans(planned: Tree<pg_sys::PlannedStmt>) -> Vec<Tree<pg_sys::Plan>> {
    let mut open: Vec<_> = planned.subplans().iter().flatten().chain(planned.plan_tree()).collect();
    let mut leaves = Vec::new();
    while let Some(plan) = open.pop() {
        let known = open.len();
        open.extend(plan.lefttree().into_iter().chain(plan.righttree()));
        if let Some(append) = plan.downcast::<pg_sys::Append>() {
            open.extend(append.appendplans());
        } else if let Some(merge) = plan.downcast::<pg_sys::MergeAppend>() {
            open.extend(merge.mergeplans());
        } else if let Some(scan) = plan.downcast::<pg_sys::SubqueryScan>() {
            open.push(scan.subplan());
        }
        if open.len() == known {
            leaves.push(plan);
        }
    }
    leaves
}
