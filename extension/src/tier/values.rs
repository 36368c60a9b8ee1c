//! Constant folding during planning, with the parameter values that are available.

use std::cell::Cell;

use pgrx::pg_sys;

use crate::pg::{expressions::may_raise, node, subxact, tree::Tree};

/// Folds expressions of one statement.
pub struct Values {
    params: pg_sys::ParamListInfo,
    /// This is a generic plan, and the tiers that it writes to depend on its parameters.
    pub undecided: Cell<bool>,
}

impl Values {
    pub fn new(params: pg_sys::ParamListInfo) -> Self {
        Self { params, undecided: Cell::new(false) }
    }

    /// Whether this is a generic plan with parameters, for which the plan cache could use custom plans instead.
    ///
    /// # Safety
    /// `query` is a Query.
    pub unsafe fn has_unbound_parameters(&self, query: *mut pg_sys::Query) -> bool {
        // SAFETY: `query` is valid, and only the backend's single thread accesses the setting.
        unsafe {
            self.params.is_null()
                && pg_sys::plan_cache_mode != pg_sys::PlanCacheMode::PLAN_CACHE_MODE_FORCE_GENERIC_PLAN as i32
                && has_parameters(query.cast())
        }
    }

    /// Folds constants and bound parameters.
    ///
    /// # Safety
    /// `expression` is null or a valid expression of the statement.
    pub unsafe fn fold(&self, expression: *mut pg_sys::Node) -> *mut pg_sys::Node {
        // SAFETY: a copy of the valid expression is folded, and folding needs only the parameters from the dummy
        // PlannerInfo.
        unsafe { pg_sys::eval_const_expressions(self.root(), node::copy(expression)) }
    }

    /// Like [`Self::fold`], but returns `None` instead of raising an error. OR or CASE may keep PostgreSQL from
    /// planning the subquery that the expression belongs to.
    ///
    /// # Safety
    /// `expression` is null or an expression of the statement.
    pub unsafe fn try_fold(&self, expression: *mut pg_sys::Node) -> Option<*mut pg_sys::Node> {
        // SAFETY: the expression is only read, and folding keeps no resource but memory.
        unsafe {
            let may_fail = node::walk(expression, &mut |found, _| {
                if !pg_sys::contain_var_clause(found) && may_raise(Tree::new(found)) {
                    node::Step::Found
                } else {
                    node::Step::Into
                }
            });
            if may_fail { subxact::attempt(|| self.fold(expression)) } else { Some(self.fold(expression)) }
        }
    }

    /// Also folds stable functions and changeable parameters, so the result is valid only for the present.
    ///
    /// # Safety
    /// `expression` is null or a valid expression of the statement.
    pub unsafe fn fold_now(&self, expression: *mut pg_sys::Node) -> *mut pg_sys::Node {
        // SAFETY: a copy of the valid expression is folded, and folding needs only the parameters from the dummy
        // PlannerInfo.
        unsafe { pg_sys::estimate_expression_value(self.root(), node::copy(expression)) }
    }

    unsafe fn root(&self) -> *mut pg_sys::PlannerInfo {
        // SAFETY: both nodes are newly allocated with the tags of their types.
        unsafe {
            let root = node::make::<pg_sys::PlannerInfo>();
            let global = node::make::<pg_sys::PlannerGlobal>();
            (*global).boundParams = self.params;
            (*root).glob = global;
            root
        }
    }
}

/// Whether a tree contains an external parameter.
///
/// # Safety
/// `tree` is a valid query or expression.
pub(super) unsafe fn has_parameters(tree: *mut pg_sys::Node) -> bool {
    // SAFETY: the tag is checked before the cast.
    unsafe {
        node::walk(tree, &mut |found, _| match node::cast::<pg_sys::Param>(found) {
            Some(param) if (*param).paramkind == pg_sys::ParamKind::PARAM_EXTERN => node::Step::Found,
            _ => node::Step::Into,
        })
    }
}
