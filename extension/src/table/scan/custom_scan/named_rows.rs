//! Finds the cold rows that a condition names by their `ctid`, as `postgres_fdw` does for each row that it changes.

use pgrx::{
    FromDatum,
    pg_sys::{self, ItemPointerData, Node, ScanState},
};

use crate::{
    pg::{expressions, memory::in_temporary_context, node},
    table::tid,
};

/// Returns the IDs of the only cold rows that can satisfy the node's conditions, if those are known.
///
/// # Safety
/// The node is running.
pub unsafe fn among(scan: &ScanState) -> Option<Vec<u64>> {
    // SAFETY: the value has no columns and no subplans, and its type is tid or an array of that.
    unsafe {
        let (value, is_array) = node::members((*scan.ps.plan).qual).into_iter().find_map(|it| compared_value(it))?;
        let tids: Vec<ItemPointerData> = in_temporary_context(|| {
            let state = pg_sys::ExecInitExprWithParams(value.cast(), (*scan.ps.state).es_param_list_info);
            let (value, is_null) = expressions::evaluate(state, scan.ps.ps_ExprContext);
            match is_array {
                true => Vec::<Option<_>>::from_datum(value, is_null).into_iter().flatten().flatten().collect(),
                false => ItemPointerData::from_datum(value, is_null).into_iter().collect(),
            }
        });
        // Only a whole scan finds a row of a file that this transaction has not seen yet.
        tids.into_iter().filter(|at| tid::is_cold(*at)).map(tid::row).collect()
    }
}

/// Returns the value of `ctid = value`, or the array of `ctid = ANY (array)`.
unsafe fn compared_value(condition: *mut Node) -> Option<(*mut Node, bool)> {
    // SAFETY: each cast follows a check of the tag.
    unsafe {
        let (operator, operands, is_array) = match node::cast::<pg_sys::OpExpr>(condition) {
            Some(call) => ((*call).opno, (*call).args, false),
            None => {
                let call = node::cast::<pg_sys::ScalarArrayOpExpr>(condition)?;
                (*call).useOr.then_some(((*call).opno, (*call).args, true))?
            }
        };
        let [left, right]: [*mut Node; 2] = node::members(operands).try_into().ok()?;
        let is_ctid = |operand| {
            let column = node::cast::<pg_sys::Var>(operand);
            column.is_some_and(|column| i32::from((*column).varattno) == pg_sys::SelfItemPointerAttributeNumber)
        };
        let value = if is_ctid(left) { right } else { is_ctid(right).then_some(left)? };
        let is_given = !pg_sys::contain_var_clause(value)
            && !pg_sys::contain_subplans(value)
            && !pg_sys::contain_volatile_functions(value);
        (is_given && pg_sys::get_opcode(operator).to_u32() == pg_sys::F_TIDEQ).then_some((value, is_array))
    }
}
