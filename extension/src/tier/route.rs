//! The steps that the planner hook takes for tiered tables.

use pgrx::{pg_guard, pg_sys};

use super::{mixed_writes, reads, values::Values};
use crate::{
    error::OrRaise,
    gucs,
    pg::{node, xact},
};

/// A cost penalty that makes the plan cache prefer custom plans. With `coldfront.allow_mixed_writes` off, each
/// execution must be accepted or rejected according to its own parameter values.
const GENERIC_PLAN_PENALTY: f64 = 1e20;

/// Checks the writes of a statement and optimizes its reads. Returns the cost to add to its plan.
///
/// # Safety
/// The arguments are those of the planner, which may modify `query`.
pub unsafe fn prepare(query: *mut pg_sys::Query, params: pg_sys::ParamListInfo) -> f64 {
    // SAFETY: `query` is a rewritten Query that the planner owns.
    let is_undecided = unsafe {
        (((*query).resultRelation != 0 && !gucs::allow_mixed_writes()) || reads::may_read(query))
            && take_steps(query, params)
    };
    if is_undecided { GENERIC_PLAN_PENALTY } else { 0.0 }
}

/// Whether an entry is a view that was not expanded.
///
/// # Safety
/// `entry` is a valid range table entry.
pub unsafe fn is_view(entry: *mut pg_sys::RangeTblEntry) -> bool {
    // SAFETY: `entry` is a valid range table entry.
    unsafe { (*entry).rtekind == pg_sys::RTEKind::RTE_RELATION && (*entry).relkind as u8 == b'v' }
}

/// Returns true if it depends on unknown parameters whether the statement is allowed.
#[pg_guard]
unsafe extern "C-unwind" fn take_steps(query: *mut pg_sys::Query, params: pg_sys::ParamListInfo) -> bool {
    if !xact::can_use_engine() {
        return false;
    }
    // SAFETY: the planner owns the tree, and the cast follows a check of the node tag.
    unsafe {
        let values = Values::new(params);
        reads::optimize(query, &values);
        if !gucs::allow_mixed_writes() {
            let items = node::members::<pg_sys::CommonTableExpr>((*query).cteList).into_iter();
            for statement in items.filter_map(|item| node::cast::<pg_sys::Query>((*item).ctequery)).chain([query]) {
                mixed_writes::refuse(statement, &values).or_raise();
            }
        }
        values.undecided.get()
    }
}
