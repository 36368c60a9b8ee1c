//! Decides whether a foreign scan gets a parallel path, and with how many workers.

use pgrx::{pg_guard, pg_sys};

use super::{outputs, rel_state::RelState, upper};
use crate::pg::{process, tree::Tree};

/// The header and the line pointer of a heap row.
const ROW_OVERHEAD_BYTES: f64 = 28.0;

/// Lets the planner consider parallel plans. The paths themselves say which of them is safe.
#[pg_guard]
pub unsafe extern "C-unwind" fn is_considered(
    _root: *mut pg_sys::PlannerInfo,
    _rel: *mut pg_sys::RelOptInfo,
    _entry: *mut pg_sys::RangeTblEntry,
) -> bool {
    true
}

/// Returns the workers that a heap table would get for the rows that the engine returns, or `None` for a serial scan.
pub fn workers(
    root: Tree<pg_sys::PlannerInfo>,
    rel: Tree<pg_sys::RelOptInfo>,
    state: &RelState,
    relation: pg_sys::Oid,
    rows: f64,
) -> Option<i32> {
    if !rel.consider_parallel() || !rel.lateral_relids().is_empty() {
        return None;
    }
    let pages = rows * (f64::from(rel.reltarget().width()) + ROW_OVERHEAD_BYTES) / f64::from(pg_sys::BLCKSZ);
    let clauses = rel.baserestrictinfo().actual_clauses();
    // Each process numbers the data files by itself, so their row IDs would collide.
    if outputs::used_attributes(rel, clauses).has_attribute(pg_sys::SelfItemPointerAttributeNumber)
        || upper::limit_clause(root, rel, state, relation, &mut Vec::new()).is_some()
    {
        return None;
    }
    // SAFETY: the relation is valid, and is only read.
    Some(unsafe { pg_sys::compute_parallel_worker(rel.as_ptr(), pages, -1.0, process::workers_per_gather()) })
        .filter(|n| *n > 0)
}

/// Returns the fraction of the rows that each process handles, as PostgreSQL's `get_parallel_divisor` estimates it.
pub fn share(workers: i32) -> f64 {
    // SAFETY: the setting is a plain variable of this process.
    let leader = if unsafe { pg_sys::parallel_leader_participation } { 1.0 - 0.3 * f64::from(workers) } else { 0.0 };
    1.0 / (f64::from(workers) + leader.max(0.0))
}
