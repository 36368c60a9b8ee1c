//! Estimates the size of a table for the planner.

use std::{cell::RefCell, collections::HashMap};

use coldfront_core::ident::TableRef;
pub use coldfront_core::plan_choice::QUERY_COST;
use pgrx::pg_sys;

use crate::{
    catalog::{embedded, lake, lake_summary},
    delta::{self, bulk, shmem},
    engine::session,
    pg::{config, planner, tree::Tree, xact},
    tier::{self, bounds::Bound},
};

thread_local! {
    /// The latest metadata file of each table in the embedded lake, with its row count. The file never changes, so
    /// this saves two round trips to the engine for each plan.
    static KNOWN: RefCell<HashMap<TableRef, (String, f64)>> = RefCell::default();
}

/// Returns the row count of a table's summary, or else of its current snapshot. After an error, planning continues without
/// it, and the scan reports the error.
pub fn table_rows(table: &TableRef) -> Option<f64> {
    if !xact::can_use_engine() || lake::require_configured().is_err() {
        return None;
    }
    if let Some((summary, _)) = lake_summary::newest(table).ok()? {
        return Some(summary.rows as f64);
    }
    let location = if embedded::is_used() { embedded::newest(table).ok()? } else { None };
    if let Some((known, rows)) = KNOWN.with_borrow(|known| known.get(table).cloned())
        && Some(known) == location
    {
        return Some(rows);
    }
    // If the engine is restarting, the scan waits for it, but planning does not.
    session::ensure_connected_within(0).ok()?;
    let rows = session::with(|s| s.table_stats(table, false)).ok()?.rows as f64;
    KNOWN.with_borrow_mut(|known| known.extend(location.map(|location| (table.clone(), (location, rows)))));
    Some(rows)
}

/// Estimates the rows that wait for a drain. The size of the heap part also counts drained rows until VACUUM has run.
pub fn undrained_rows(delta: pg_sys::Oid) -> f64 {
    let by_size = delta::rows(delta);
    let Some(committed) = (by_size > 0.0).then(|| shmem::rows_since_drain(delta)).flatten() else { return by_size };
    let own =
        session::with(|s| s.txn.delta_writes().iter().find(|(written, _)| *written == delta).map(|(_, it)| it.rows));
    by_size.min((committed + own.unwrap_or(0)) as f64 + bulk::rows(delta) as f64)
}

/// Estimates the rows of a cold tier without its cutoff, which all of them satisfy. The planner would take the cutoff
/// and a lower bound on the key for a narrow range, unless the table has been analyzed.
pub fn ignore_cutoff<'a>(
    root: Tree<'a, pg_sys::PlannerInfo>,
    rel: Tree<'a, pg_sys::RelOptInfo>,
    relation: pg_sys::Oid,
) {
    let bound = |info: Tree<'a, pg_sys::RestrictInfo>| Bound::of_clause(info.clause()).filter(Bound::is_cold);
    let conditions = rel.baserestrictinfo();
    let may_have_cutoff = conditions.iter().any(|info| bound(info).is_some());
    if let Some(tiered) = may_have_cutoff.then(|| tier::table_of_cold_tier(root, relation)).flatten() {
        let others =
            conditions.iter().filter(|info| !bound(*info).is_some_and(|bound| bound.is_cutoff_of(&tiered.cold)));
        rel.set_rows(planner::clamp_rows(rel.tuples() * root.selectivity(others)));
    }
}

/// Whether a relation has extended statistics on cold rows, which are stored as inherited ones.
pub fn has_extended_statistics(rel: Tree<pg_sys::RelOptInfo>) -> bool {
    rel.statlist().iter().any(|object| object.inherit())
}

/// Makes an estimate use those statistics. No hook can supply them, but the planner chooses them by a flag of the entry.
pub fn with_extended_statistics<T>(
    root: Tree<pg_sys::PlannerInfo>,
    rel: Tree<pg_sys::RelOptInfo>,
    estimate: impl FnOnce() -> T,
) -> T {
    let entry = root.entry(rel.relid()).as_ptr();
    // SAFETY: the entry is valid, and its flag has the former value again at the end.
    unsafe { config::with_value(&raw mut (*entry).inh, has_extended_statistics(rel), estimate) }
}
