//! The properties of expressions, and constant folding. PostgreSQL raises an error for a node that is not an expression.

use pgrx::pg_sys::{self, Oid, PlannerInfo};

use super::{
    handle::{Tree, or_null},
    list::List,
};
use crate::pg::functions;

impl<'a> Tree<'a> {
    pub fn type_oid(self) -> Oid {
        // SAFETY: the node is valid.
        unsafe { pg_sys::exprType(self.as_ptr()) }
    }

    pub fn typmod(self) -> i32 {
        // SAFETY: the node is valid.
        unsafe { pg_sys::exprTypmod(self.as_ptr()) }
    }

    pub fn collation(self) -> Oid {
        // SAFETY: the node is valid.
        unsafe { pg_sys::exprCollation(self.as_ptr()) }
    }

    pub fn returns_set(self) -> bool {
        // SAFETY: the node is valid.
        unsafe { pg_sys::expression_returns_set(self.as_ptr()) }
    }

    /// Whether a column is passed to a function that is not leakproof.
    pub fn leaks_columns(self) -> bool {
        // SAFETY: the node is valid.
        unsafe { pg_sys::contain_leaked_vars(self.as_ptr()) }
    }

    /// Returns a copy in which the columns of one range table entry have the index of another.
    pub fn renumbered(self, from: i32, to: i32) -> Self {
        let copy = self.copy();
        // SAFETY: only the copy is changed.
        unsafe { pg_sys::ChangeVarNodes(copy.as_ptr(), from, to, 0) };
        copy
    }

    /// Removes a cast between binary-compatible types.
    pub fn unlabeled(self) -> Self {
        self.downcast::<pg_sys::RelabelType>().map_or(self, |cast| cast.arg())
    }

    /// Returns the operands of an AND, nothing for the constant true, and any other condition by itself.
    pub fn and_operands(self) -> List<'a> {
        // SAFETY: the node is valid, and the result is a list of conditions.
        unsafe { List::new(pg_sys::make_ands_implicit(self.as_ptr().cast())) }
    }

    /// Returns the planner's estimate for a call of a set-returning function.
    pub fn rows_returned(self, root: Tree<PlannerInfo>) -> f64 {
        // SAFETY: both nodes are valid.
        unsafe { pg_sys::expression_returns_set_rows(root.as_ptr(), self.as_ptr()) }
    }

    /// Returns a copy whose constant parts are evaluated. `root` supplies parameters and collects dependencies.
    pub fn folded(self, root: Option<Tree<PlannerInfo>>) -> Self {
        // SAFETY: the calls in a valid tree have arguments of the right types, and only a copy is changed.
        unsafe { Self::new(pg_sys::eval_const_expressions(or_null(root), self.copy().as_ptr())) }
    }

    /// Like [`Self::folded`], but also evaluates stable functions, as the planner does for its estimates.
    pub fn estimated(self, root: Tree<PlannerInfo>) -> Self {
        root.estimate_value(self.copy())
    }

    /// Returns `CAST(expression AS ty)`, if there is such a cast.
    pub fn cast_to(self, ty: Oid) -> Option<Self> {
        let (context, form) = (pg_sys::CoercionContext::COERCION_EXPLICIT, pg_sys::CoercionForm::COERCE_EXPLICIT_CAST);
        let (parser, from) = (std::ptr::null_mut(), self.type_oid());
        // SAFETY: the expression has the type `from`, and the function needs no state of a parser.
        unsafe { Self::optional(pg_sys::coerce_to_target_type(parser, self.as_ptr(), from, ty, -1, context, form, -1)) }
    }
}

impl Tree<'_, pg_sys::OpExpr> {
    /// Returns the function that implements the operator. The field `opfuncid` is not always set.
    pub fn function(self) -> Oid {
        functions::of_operator(self.opno())
    }
}
