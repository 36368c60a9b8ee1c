//! Expressions at planning, with the parameters that are known.

use std::cell::Cell;

use pgrx::pg_sys;

use crate::pg::{expressions::may_raise, node, subxact};

/// Folds expressions of one statement.
pub struct Values {
    params: pg_sys::ParamListInfo,
    /// A generic plan was asked for, and its parameters alone will tell which tiers it writes to.
    pub undecided: Cell<bool>,
}

impl Values {
    pub fn new(params: pg_sys::ParamListInfo) -> Self {
        Self { params, undecided: Cell::new(false) }
    }

    /// Whether the statement's parameters come later, in executions of a plan that could also be made for each of them.
    ///
    /// # Safety
    /// `query` is a Query.
    pub unsafe fn come_later(&self, query: *mut pg_sys::Query) -> bool {
        // SAFETY: a valid tree; the setting is read where the plan cache reads it.
        unsafe {
            self.params.is_null()
                && pg_sys::plan_cache_mode != pg_sys::PlanCacheMode::PLAN_CACHE_MODE_FORCE_GENERIC_PLAN as i32
                && has_parameters(query.cast())
        }
    }

    /// Folds what is constant, parameters included.
    ///
    /// # Safety
    /// An expression of the statement.
    pub unsafe fn fold(&self, expression: *mut pg_sys::Node) -> *mut pg_sys::Node {
        // SAFETY: the planner's own entry points; the fake planner state only carries the parameters.
        unsafe { pg_sys::eval_const_expressions(self.root(), node::copy(expression)) }
    }

    /// Like [`Self::fold`], but returns `None` instead of raising an error. OR or CASE may keep PostgreSQL from planning the
    /// subquery that the expression belongs to.
    ///
    /// # Safety
    /// `expression` is null or an expression of the statement.
    pub unsafe fn try_fold(&self, expression: *mut pg_sys::Node) -> Option<*mut pg_sys::Node> {
        // SAFETY: the expression is only read, and folding keeps no resource but memory.
        unsafe {
            let may_fail = node::walk(expression, &mut |found, _| {
                if !pg_sys::contain_var_clause(found) && may_raise(found) {
                    node::Step::Found
                } else {
                    node::Step::Into
                }
            });
            if may_fail { subxact::attempt(|| self.fold(expression)) } else { Some(self.fold(expression)) }
        }
    }

    /// Folds also what only holds now: stable functions and parameters that may change.
    ///
    /// # Safety
    /// An expression of the statement.
    pub unsafe fn fold_now(&self, expression: *mut pg_sys::Node) -> *mut pg_sys::Node {
        // SAFETY: as `fold`.
        unsafe { pg_sys::estimate_expression_value(self.root(), node::copy(expression)) }
    }

    unsafe fn root(&self) -> *mut pg_sys::PlannerInfo {
        // SAFETY: fresh nodes.
        unsafe {
            let root: *mut pg_sys::PlannerInfo = node::make(pg_sys::NodeTag::T_PlannerInfo);
            let global: *mut pg_sys::PlannerGlobal = node::make(pg_sys::NodeTag::T_PlannerGlobal);
            (*global).boundParams = self.params;
            (*root).glob = global;
            root
        }
    }
}

/// Whether a parameter of the statement stands somewhere in a tree.
///
/// # Safety
/// `tree` is a valid query or expression.
pub(super) unsafe fn has_parameters(tree: *mut pg_sys::Node) -> bool {
    // SAFETY: the tag is checked before the cast.
    unsafe {
        node::walk(tree, &mut |found, _| match node::cast::<pg_sys::Param, _>(found, pg_sys::NodeTag::T_Param) {
            Some(param) if (*param).paramkind == pg_sys::ParamKind::PARAM_EXTERN => node::Step::Found,
            _ => node::Step::Into,
        })
    }
}
