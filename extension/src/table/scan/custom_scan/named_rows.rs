//! Finds the cold rows that a condition names by their `ctid`, as `postgres_fdw` does for each row that it changes.

use pgrx::{
    FromDatum,
    pg_sys::{self, ItemPointerData},
};

use super::table_scan::TableScan;
use crate::{
    pg::{
        executor::Expression,
        functions,
        memory::in_temporary_context,
        tree::{Kind, Tree, Walk},
    },
    table::tid,
};

/// Returns the IDs of the only cold rows that can satisfy the node's conditions, if those are known.
pub fn among(scan: TableScan) -> Option<Vec<u64>> {
    let (value, is_array) = scan.plan_state().plan().qual().iter().find_map(compared_value)?;
    // SAFETY: the value has no columns and no subplans, and its type is tid or an array of that. The TIDs are copied.
    let tids: Vec<ItemPointerData> = unsafe {
        in_temporary_context(|| {
            let Some(value) = Expression::detached(value, scan.plan_state()).value() else { return Vec::new() };
            match is_array {
                true => Vec::<Option<_>>::from_datum(value, false).into_iter().flatten().flatten().collect(),
                false => ItemPointerData::from_datum(value, false).into_iter().collect(),
            }
        })
    };
    // Only a whole scan finds a row of a file that this transaction has not seen yet.
    tids.into_iter().filter(|at| tid::is_cold(*at)).map(tid::row).collect()
}

/// Returns the value of `ctid = value`, or the array of `ctid = ANY (array)`.
fn compared_value(condition: Tree<'_>) -> Option<(Tree<'_>, bool)> {
    let (operator, operands, is_array) = match condition.kind() {
        Kind::OpExpr(call) => (call.opno(), call.args(), false),
        Kind::ScalarArrayOpExpr(call) if call.use_or() => (call.opno(), call.args(), true),
        _ => return None,
    };
    let [left, right] = operands.exactly()?;
    let is_ctid = |operand: Tree| {
        let column = operand.downcast::<pg_sys::Var>();
        column.is_some_and(|column| i32::from(column.varattno()) == pg_sys::SelfItemPointerAttributeNumber)
    };
    let value = if is_ctid(left) { right } else { is_ctid(right).then_some(left)? };
    let is_given = !value.has_subplans() && !value.has_columns() && !value.has_volatile_functions();
    (is_given && functions::of_operator(operator).to_u32() == pg_sys::F_TIDEQ).then_some((value, is_array))
}
