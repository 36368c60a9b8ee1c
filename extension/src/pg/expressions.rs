//! Evaluates plan expressions and conditions at execution time.

use pgrx::{
    PgMemoryContexts,
    pg_sys::{self, Datum},
};

use super::{
    catalog,
    handles::Slot,
    subxact,
    tree::{Kind, Step, Tree, Walk},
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
    unsafe {
        Tree::optional((*state).expr.cast()).is_some_and(may_raise)
            && subxact::attempt(|| evaluate(state, econtext)).is_none()
    }
}

/// Whether a row that did not come from the engine meets the conditions that the engine checks.
///
/// # Safety
/// `node` is a running base scan, and `row` has its type.
pub unsafe fn meets_conditions(node: Tree<pg_sys::ForeignScanState>, row: Slot<'_>) -> bool {
    let (node, row) = (node.as_ptr(), row.as_ptr());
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
pub fn comes_from_nodes<'a>(expression: impl Walk<'a>) -> bool {
    expression.walk(|found, _| match found.downcast::<pg_sys::Param>() {
        Some(param) if param.paramkind() == pg_sys::ParamKind::PARAM_EXEC => Step::Found,
        _ => Step::Into,
    })
}

/// Whether the evaluation of an expression without columns can raise an error. The value of such an expression must not
/// be required in advance if OR or CASE could keep PostgreSQL from evaluating it.
pub fn may_raise(expression: Tree) -> bool {
    expression.walk(|found, _| {
        let is_safe = match found.kind() {
            Kind::Const(_) | Kind::Param(_) | Kind::RelabelType(_) | Kind::SQLValueFunction(_) => true,
            Kind::List(_)
            | Kind::RangeTblFunction(_)
            | Kind::ArrayExpr(_)
            | Kind::NullTest(_)
            | Kind::CoalesceExpr(_) => true,
            Kind::FuncExpr(call) => matches!(
                call.funcid().to_u32(),
                pg_sys::F_NOW
                    | pg_sys::F_INT4_INT2
                    | pg_sys::F_INT8_INT2
                    | pg_sys::F_INT8_INT4
                    | pg_sys::F_NUMERIC_INT4
                    | pg_sys::F_UNNEST_ANYARRAY
            ),
            Kind::OpExpr(call) => is_relative_to_now(call),
            _ => false,
        };
        if is_safe { Step::Into } else { Step::Found }
    })
}

/// Whether an operator adds a constant to the current time or subtracts one, as in `now() - interval '1 day'`.
fn is_relative_to_now(operator: Tree<pg_sys::OpExpr>) -> bool {
    let Some([left, right]) = operator.args().exactly() else { return false };
    let is_now = left.is::<pg_sys::SQLValueFunction>()
        || left.downcast::<pg_sys::FuncExpr>().is_some_and(|call| call.funcid().to_u32() == pg_sys::F_NOW);
    let is_sum = matches!(
        operator.function().to_u32(),
        pg_sys::F_TIMESTAMPTZ_MI_INTERVAL
            | pg_sys::F_TIMESTAMPTZ_PL_INTERVAL
            | pg_sys::F_TIMESTAMP_MI_INTERVAL
            | pg_sys::F_TIMESTAMP_PL_INTERVAL
            | pg_sys::F_DATE_MII
            | pg_sys::F_DATE_PLI
    );
    is_now && is_sum && right.is::<pg_sys::Const>()
}

/// Whether PostgreSQL may skip some operands of a node.
pub fn skips_operands(expression: Tree) -> bool {
    match expression.kind() {
        // A window function skips its arguments for rows that FILTER or the frame excludes.
        Kind::CaseExpr(_)
        | Kind::CoalesceExpr(_)
        | Kind::BoolExpr(_)
        | Kind::WindowFunc(_)
        | Kind::RowCompareExpr(_) => true,
        Kind::FuncExpr(call) => catalog::may_be_inlined(call.funcid()),
        Kind::OpExpr(call) => catalog::may_be_inlined(call.function()),
        _ => false,
    }
}
