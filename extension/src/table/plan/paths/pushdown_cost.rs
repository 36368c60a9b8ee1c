//! Estimates what a scan's table would cost if its statement were pushed down.
//!
//! Planning that alternative would take longer than many statements run, and PostgreSQL knows nothing of the work within
//! the engine. The estimate therefore comes from the same [prices](super::prices) as the cost of the scan itself.

use coldfront_core::plan_choice::PushdownCost;
use pgrx::pg_sys::{self, PlannerInfo, RelOptInfo};

use super::{prices::ENGINE_ROW_COST, ranges, seeks::Scan};
use crate::{fdw::QUERY_COST, pg::tree::Tree};

/// The engine answers a correlated subquery with a join and often a window function, at this cost for each row.
const DECORRELATED_ROW_COST: f64 = 0.02;

/// A heap row that is sent to the engine for a join, or is joined beside it.
const JOINED_HEAP_ROW_COST: f64 = 0.015;

/// The scan reads `scanned`, whose heap part costs at least `cheapest`. `scan` is missing if the cold rows are not needed.
/// `hot_rows` are those of its heap part, unless it is repeated for outer rows.
/// `heap_cost` returns the cost and the rows of the heap part for a path of a real table, and `None` for any other path.
pub fn estimate(
    root: Tree<PlannerInfo>,
    (scanned, cheapest): (Tree<RelOptInfo>, f64),
    hot_rows: Option<f64>,
    scan: Option<&Scan>,
    heap_cost: impl Fn(Tree<pg_sys::Path>) -> Option<(f64, f64)>,
) -> PushdownCost {
    let is_join = root.all_baserels().len() > 1;
    let of_path = |path: Tree<pg_sys::Path>| {
        let (cost, rows) = heap_cost(path).unwrap_or((path.total_cost(), path.rows()));
        in_parallel(cost + if is_join { rows * JOINED_HEAP_ROW_COST } else { 0.0 })
    };
    let of_relation = |rel: Tree<RelOptInfo>| {
        is_leaf(root, rel).then_some(())?;
        // The only relation of a query shares its paths with the steps above it, such as the sort. Those have freed the
        // paths that they found too costly, without removing them from this relation's list.
        if !is_join && rel == scanned && rel.top_parent().is_none() {
            return Some(in_parallel(cheapest));
        }
        rel.pathlist().iter().filter(|path| path.param_info().is_none()).map(of_path).reduce(f64::min)
    };
    let level = (root.as_ptr() as usize, root.relations().filter_map(of_relation).sum());
    let of_table = root.relations().filter(|rel| *rel != scanned && is_leaf(root, *rel));
    let partitions = of_table.filter(|rel| rel.top_parent().is_some() && rel.top_parent() == scanned.top_parent());
    let hot_rows = hot_rows.map_or(0.0, |own| own + partitions.map(|rel| heap_rows(rel, &heap_cost)).sum::<f64>());
    PushdownCost { level, hot_rows, ..scan.map(|scan| of_cold_rows(scan, is_join)).unwrap_or_default() }
}

fn is_leaf(root: Tree<PlannerInfo>, rel: Tree<RelOptInfo>) -> bool {
    let entry = root.entry(rel.relid());
    entry.rtekind() == pg_sys::RTEKind::RTE_RELATION && !entry.inh()
}

fn heap_rows(rel: Tree<RelOptInfo>, heap_cost: impl Fn(Tree<pg_sys::Path>) -> Option<(f64, f64)>) -> f64 {
    let path = rel.pathlist().iter().find(|path| path.param_info().is_none());
    path.map_or(0.0, |path| heap_cost(path).map_or(path.rows(), |(_, rows)| rows))
}

fn of_cold_rows(scan: &Scan, is_join: bool) -> PushdownCost {
    let prices = scan.prices;
    let fixed = scan.fixed_conditions();
    let (rows, query) = (prices.cold_rows * prices.share(&fixed), prices.query(&fixed, 1.0));
    let (startup, per_row) = match () {
        () if !scan.is_joined && fixed.len() < scan.conditions.len() => (QUERY_COST, DECORRELATED_ROW_COST),
        () if is_join => (QUERY_COST / 4.0, ENGINE_ROW_COST),
        () if ranges::reduces_rows(prices.root) => (0.0, ENGINE_ROW_COST),
        () => (0.0, prices.returned_row()),
    };
    let saved_transfer = if is_join { 0.0 } else { rows * (prices.received_row() - per_row) };
    PushdownCost {
        cold: Some(startup + query - QUERY_COST + rows * per_row),
        saved_transfer,
        ..PushdownCost::default()
    }
}

/// Parallel workers can read the heap rows for pushdown, but not those beside the scan `Iceberg Table`.
fn in_parallel(cost: f64) -> f64 {
    // SAFETY: the settings are plain variables of this process.
    let (workers, setup) = unsafe { (pg_sys::max_parallel_workers_per_gather, pg_sys::parallel_setup_cost) };
    cost.min(setup + cost / f64::from(workers.max(1)))
}
