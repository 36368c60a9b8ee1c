//! The steps that the planner hook takes for tiered tables.

use pgrx::{pg_guard, pg_sys};

use super::{mixed_writes, reads, values::Values};
use crate::{
    error::OrRaise,
    gucs,
    pg::{
        tree::{Params, Tree},
        xact,
    },
};

/// A cost penalty that makes the plan cache prefer custom plans. With `coldfront.allow_mixed_writes` off, each
/// execution must be accepted or rejected according to its own parameter values.
const GENERIC_PLAN_PENALTY: f64 = 1e20;

/// Checks the writes of a statement and optimizes its reads. Returns the cost to add to its plan.
pub fn prepare(query: Tree<pg_sys::Query>, params: Params) -> f64 {
    let is_undecided = ((query.result_relation() != 0 && !gucs::allow_mixed_writes()) || reads::may_read(query))
        && take_steps(query, params);
    if is_undecided { GENERIC_PLAN_PENALTY } else { 0.0 }
}

/// Whether an entry is a view that was not expanded.
pub fn is_view(entry: Tree<pg_sys::RangeTblEntry>) -> bool {
    entry.rtekind() == pg_sys::RTEKind::RTE_RELATION && entry.relkind() == b'v'
}

/// Returns true if it depends on unknown parameters whether the statement is allowed.
#[pg_guard]
extern "C-unwind" fn take_steps(query: Tree<pg_sys::Query>, params: Params) -> bool {
    if !xact::can_use_engine() {
        return false;
    }
    let values = Values::new(params);
    reads::optimize(query, &values);
    if !gucs::allow_mixed_writes() {
        let items = query.cte_list().iter();
        for statement in items.filter_map(|item| item.ctequery().downcast::<pg_sys::Query>()).chain([query]) {
            mixed_writes::refuse(statement, &values).or_raise();
        }
    }
    values.undecided.get()
}
