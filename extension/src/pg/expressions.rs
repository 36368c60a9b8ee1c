//! Evaluates plan expressions and conditions at execution time.

use pgrx::{
    PgMemoryContexts,
    pg_sys::{self, Datum},
};

use super::{
    catalog,
    node::{self, Step},
    subxact,
};

/// Returns the value of an expression and whether it is NULL.
///
/// # Safety
/// `state` was initialized for the plan node that owns `econtext`.
pub unsafe fn evaluate(state: *mut pg_sys::ExprState, econtext: *mut pg_sys::ExprContext) -> (Datum, bool) {
    let mut is_null = false;
    // SAFETY: `ExecInitExpr` built `state` for this context. The result is valid until the per-tuple memory is reset
    // for the next row.
    unsafe {
        let evaluate = (*state).evalfunc.expect("an initialised expression has an evaluator");
        let datum = pg_sys::ffi::pg_guard_ffi_boundary(|| evaluate(state, econtext, &raw mut is_null));
        (datum, is_null)
    }
}

/// Whether the evaluation of an expression without columns raises an error now. The error is discarded.
///
/// # Safety
/// `state` was initialized for the plan node that owns `econtext`.
pub unsafe fn raises(state: *mut pg_sys::ExprState, econtext: *mut pg_sys::ExprContext) -> bool {
    // SAFETY: an initialized state points to its expression, and the context belongs to the same node.
    unsafe { may_raise((*state).expr.cast()) && subxact::attempt(|| evaluate(state, econtext)).is_none() }
}

/// Whether a row that did not come from the engine meets the conditions that the engine checks.
///
/// # Safety
/// `node` is a running base scan, and `row` has its type.
pub unsafe fn meets_conditions(node: *mut pg_sys::ForeignScanState, row: *mut pg_sys::TupleTableSlot) -> bool {
    // SAFETY: the conditions were initialized with the node, and they allocate only per-tuple memory.
    unsafe {
        let conditions = (*node).fdw_recheck_quals;
        if conditions.is_null() {
            return true;
        }
        let econtext = (*node).ss.ps.ps_ExprContext;
        (*econtext).ecxt_scantuple = row;
        let mut memory = PgMemoryContexts::For((*econtext).ecxt_per_tuple_memory);
        memory.reset();
        let (holds, is_null) = memory.switch_to(|_| evaluate(conditions, econtext));
        !is_null && holds.value() != 0
    }
}

/// Whether an expression needs a value from another plan node (PARAM_EXEC), which is not available at startup.
///
/// # Safety
/// `expression` is null, a plan expression or a list of them.
pub unsafe fn comes_from_nodes(expression: *mut pg_sys::Node) -> bool {
    // SAFETY: the tree is valid. Each cast follows a check of the node tag.
    unsafe {
        node::walk(expression, &mut |found, _| match node::cast::<pg_sys::Param>(found) {
            Some(param) if (*param).paramkind == pg_sys::ParamKind::PARAM_EXEC => Step::Found,
            _ => Step::Into,
        })
    }
}

/// Whether the evaluation of an expression without columns can raise an error. The value of such an expression must not
/// be required in advance if OR or CASE could keep PostgreSQL from evaluating it.
///
/// # Safety
/// `expression` is a valid expression tree.
pub unsafe fn may_raise(expression: *mut pg_sys::Node) -> bool {
    use pg_sys::NodeTag as Tag;
    // SAFETY: each cast follows a check of the node's tag.
    unsafe {
        node::walk(expression, &mut |found, _| {
            let is_safe = match (*found).type_ {
                Tag::T_Const | Tag::T_Param | Tag::T_RelabelType | Tag::T_SQLValueFunction => true,
                Tag::T_List | Tag::T_RangeTblFunction | Tag::T_ArrayExpr | Tag::T_NullTest | Tag::T_CoalesceExpr => {
                    true
                }
                Tag::T_FuncExpr => matches!(
                    (*found.cast::<pg_sys::FuncExpr>()).funcid.to_u32(),
                    pg_sys::F_NOW
                        | pg_sys::F_INT4_INT2
                        | pg_sys::F_INT8_INT2
                        | pg_sys::F_INT8_INT4
                        | pg_sys::F_NUMERIC_INT4
                        | pg_sys::F_UNNEST_ANYARRAY
                ),
                Tag::T_OpExpr => is_relative_to_now(found.cast()),
                _ => false,
            };
            if is_safe { Step::Into } else { Step::Found }
        })
    }
}

/// Whether an operator adds a constant to the current time or subtracts one, as in `now() - interval '1 day'`.
unsafe fn is_relative_to_now(operator: *mut pg_sys::OpExpr) -> bool {
    use pg_sys::NodeTag as Tag;
    // SAFETY: the arguments of an operator are expressions, and the cast follows a check of the tag.
    unsafe {
        let [left, right] = node::members::<pg_sys::Node>((*operator).args)[..] else { return false };
        let is_now = (*left).type_ == Tag::T_SQLValueFunction
            || node::cast::<pg_sys::FuncExpr>(left).is_some_and(|call| (*call).funcid.to_u32() == pg_sys::F_NOW);
        let is_sum = matches!(
            pg_sys::get_opcode((*operator).opno).to_u32(),
            pg_sys::F_TIMESTAMPTZ_MI_INTERVAL
                | pg_sys::F_TIMESTAMPTZ_PL_INTERVAL
                | pg_sys::F_TIMESTAMP_MI_INTERVAL
                | pg_sys::F_TIMESTAMP_PL_INTERVAL
                | pg_sys::F_DATE_MII
                | pg_sys::F_DATE_PLI
        );
        is_now && is_sum && (*right).type_ == Tag::T_Const
    }
}

/// Whether PostgreSQL may skip some operands of a node.
///
/// # Safety
/// `expression` is a valid node.
pub unsafe fn skips_operands(expression: *mut pg_sys::Node) -> bool {
    use pg_sys::NodeTag as Tag;
    // SAFETY: the cast follows a check of the tag.
    unsafe {
        match (*expression).type_ {
            // A window function skips its arguments for rows that FILTER or the frame excludes.
            Tag::T_CaseExpr | Tag::T_CoalesceExpr | Tag::T_BoolExpr | Tag::T_WindowFunc | Tag::T_RowCompareExpr => true,
            Tag::T_FuncExpr => catalog::may_be_inlined((*expression.cast::<pg_sys::FuncExpr>()).funcid),
            Tag::T_OpExpr => catalog::may_be_inlined(pg_sys::get_opcode((*expression.cast::<pg_sys::OpExpr>()).opno)),
            _ => false,
        }
    }
}
