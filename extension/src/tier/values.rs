//! Constant folding during planning, with the parameter values that are available.

use std::cell::Cell;

use pgrx::pg_sys;

use crate::pg::{
    expressions::may_raise,
    subxact,
    tree::{Params, Tree, Walk},
};

/// Folds expressions of one statement.
pub struct Values<'a> {
    params: Params<'a>,
    /// This is a generic plan, and the tiers that it writes to depend on its parameters.
    pub undecided: Cell<bool>,
}

impl<'a> Values<'a> {
    pub fn new(params: Params<'a>) -> Self {
        Self { params, undecided: Cell::new(false) }
    }

    /// Whether this is a generic plan with parameters, for which the plan cache could use custom plans instead.
    pub fn has_unbound_parameters(&self, query: Tree<pg_sys::Query>) -> bool {
        // SAFETY: only the backend's single thread accesses the setting.
        let is_forced =
            unsafe { pg_sys::plan_cache_mode } == pg_sys::PlanCacheMode::PLAN_CACHE_MODE_FORCE_GENERIC_PLAN as i32;
        self.params.as_ptr().is_null() && !is_forced && has_parameters(query.node())
    }

    /// Folds constants and bound parameters.
    pub fn fold(&self, expression: Tree<'a>) -> Tree<'a> {
        expression.folded(Some(self.params.planner_state(expression.builder())))
    }

    /// Like [`Self::fold`], but returns `None` instead of raising an error. OR or CASE may keep PostgreSQL from
    /// planning the subquery that the expression belongs to.
    pub fn try_fold(&self, expression: Tree<'a>) -> Option<Tree<'a>> {
        let may_fail = expression.has_node(|found| !found.has_columns() && may_raise(found));
        if may_fail { subxact::attempt(|| self.fold(expression)) } else { Some(self.fold(expression)) }
    }

    /// Also folds stable functions and changeable parameters, so the result is valid only for the present.
    pub fn fold_now(&self, expression: Tree<'a>) -> Tree<'a> {
        expression.estimated(self.params.planner_state(expression.builder()))
    }
}

/// Whether a tree contains an external parameter.
pub(super) fn has_parameters(tree: Tree) -> bool {
    tree.has_node(|found| {
        found.downcast::<pg_sys::Param>().is_some_and(|param| param.paramkind() == pg_sys::ParamKind::PARAM_EXTERN)
    })
}
