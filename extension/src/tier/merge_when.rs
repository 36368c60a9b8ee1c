//! The WHEN conditions of a MERGE, in the statement that performs one of its actions.
//!
//! PostgreSQL evaluates them in order, and only for joined rows of the action's match kind. In a plain WHERE clause the
//! planner would reorder them and move them below the join, where they can fail on rows that the action does not apply
//! to.

use pgrx::pg_sys::{self, NodeTag as Tag};

use super::{parts, quals, values::has_parameters};
use crate::pg::{
    expressions::may_raise,
    node::{self, Step},
};

/// Conditions that must be evaluated after the join, in this order.
#[derive(Clone, Default)]
pub struct When(Vec<*mut pg_sys::Node>);

impl When {
    /// Adds a condition. Terms that cannot fail go into the WHERE clause at once, where they prune files and tiers.
    ///
    /// # Safety
    /// `condition` is null or a Boolean expression over the range table of `query`.
    pub unsafe fn require(&mut self, query: *mut pg_sys::Query, condition: *mut pg_sys::Node) {
        // SAFETY: the terms are copies, so no node is shared between statements.
        unsafe {
            for term in node::members::<pg_sys::Node>(pg_sys::make_ands_implicit(node::copy(condition).cast())) {
                if is_safe_for_any_row(term) {
                    quals::restrict(query, term);
                } else {
                    self.0.push(term);
                }
            }
        }
    }

    /// Completes the statement as
    /// `FROM (… WHERE …) LEFT JOIN barrier ON false WHERE CASE WHEN barrier.x IS NULL THEN … END`.
    ///
    /// The planner cannot evaluate a condition on the nullable side before the outer join, and it performs an outer
    /// join whose ON clause names no relation after all joins of its left side.
    ///
    /// # Safety
    /// `query` has the range table and the target of the statement that was passed to [`Self::require`].
    pub unsafe fn apply(&self, query: *mut pg_sys::Query) {
        if self.0.is_empty() {
            return;
        }
        // SAFETY: entries are only appended, so existing range table indexes stay valid.
        unsafe {
            let join_entry: *mut pg_sys::RangeTblEntry = node::make(Tag::T_RangeTblEntry);
            (*join_entry).rtekind = pg_sys::RTEKind::RTE_JOIN;
            (*join_entry).jointype = pg_sys::JoinType::JOIN_LEFT;
            (*join_entry).eref = pg_sys::makeAlias(c"when".as_ptr(), std::ptr::null_mut());
            (*query).rtable = pg_sys::list_concat((*query).rtable, node::list([barrier(), join_entry]));
            let join_index = (*(*query).rtable).length;

            let join: *mut pg_sys::JoinExpr = node::make(Tag::T_JoinExpr);
            (*join).jointype = pg_sys::JoinType::JOIN_LEFT;
            (*join).larg = (*query).jointree.cast();
            (*join).rarg = node::table_ref(join_index - 1).cast();
            (*join).quals = pg_sys::makeBoolConst(false, false);
            (*join).rtindex = join_index;

            let column = pg_sys::makeVar(join_index - 1, 1, pg_sys::INT4OID, -1, pg_sys::InvalidOid, 0);
            (*column).varnullingrels = pg_sys::bms_make_singleton(join_index);
            let is_joined: *mut pg_sys::NullTest = node::make(Tag::T_NullTest);
            (*is_joined).arg = column.cast();
            (*is_joined).nulltesttype = pg_sys::NullTestType::IS_NULL;
            (*is_joined).location = -1;

            // Unlike AND, CASE also stops at a term that is NULL.
            let always = pg_sys::makeBoolConst(true, false);
            let in_order = self.0.iter().rfold(always, |rest, term| quals::and_then(node::copy(*term), rest));
            (*query).jointree = pg_sys::makeFromExpr(node::list([join]), quals::and_then(is_joined.cast(), in_order));
        }
    }
}

/// Whether a condition has no side effects and raises no error for any row.
unsafe fn is_safe_for_any_row(condition: *mut pg_sys::Node) -> bool {
    // SAFETY: the expression is only read, and the tag is checked before the cast.
    unsafe {
        // PostgreSQL's test for leakproof expressions ignores calls that have no column among their arguments.
        let calls_function = node::walk(condition, &mut |found, _| {
            let call = node::cast::<pg_sys::FuncExpr, _>(found, Tag::T_FuncExpr);
            let is_other = call.is_some_and(|call| (*call).funcid.to_u32() != pg_sys::F_NOW);
            let may_fail_for_parameter =
                !pg_sys::contain_var_clause(found) && has_parameters(found) && may_raise(found);
            if may_fail_for_parameter || (is_other && pg_sys::contain_mutable_functions(found)) {
                Step::Found
            } else {
                Step::Into
            }
        });
        !calls_function && !pg_sys::contain_leaked_vars(condition) && !pg_sys::contain_volatile_functions(condition)
    }
}

/// `(SELECT 1 OFFSET 0)`. The OFFSET keeps the planner from flattening the subquery and removing the join.
unsafe fn barrier() -> *mut pg_sys::RangeTblEntry {
    // SAFETY: all nodes are new, and the constant has the type that OFFSET requires.
    unsafe {
        let select: *mut pg_sys::Query = node::make(Tag::T_Query);
        let column = parts::constant_one();
        (*select).commandType = pg_sys::CmdType::CMD_SELECT;
        (*select).targetList = node::list([column]);
        (*select).jointree = pg_sys::makeFromExpr(std::ptr::null_mut(), std::ptr::null_mut());
        let zero = pg_sys::Datum::from(0_i64);
        (*select).limitOffset = pg_sys::makeConst(pg_sys::INT8OID, -1, pg_sys::InvalidOid, 8, zero, false, true).cast();
        parts::sub_query(select, &[column])
    }
}
