//! Takes the write lock of a cold partition early for an UPDATE that moves rows there.
//!
//! The executor locks a hot row before it knows to which partition the new version goes. On the write path `lake`, it
//! would then wait for the cold partition's write lock. The holder of that lock may be about to change the same hot
//! row, and the two would deadlock. If the new partition key is known before the first row, the write lock is therefore
//! taken first.

use pgrx::pg_sys::{self};

use crate::{
    catalog::tier_tree,
    error::Result,
    pg::{
        catalog,
        executor::Expression,
        expressions, partition, subxact,
        tree::{List, Tree, Walk},
    },
    table::lake::Lake,
};

/// Takes the lock if the statement gives all its rows the same key, and that key is cold.
pub(super) fn lock_destination(top: Tree<pg_sys::PlanState>) -> Result<()> {
    let Some(writer) = top.downcast::<pg_sys::ModifyTableState>() else { return Ok(()) };
    let table = writer.root_target().relation().oid();
    let moves_rows = writer.operation() == pg_sys::CmdType::CMD_UPDATE;
    let Some((cold, _)) = moves_rows.then(|| tier_tree::tiers(table)).flatten() else { return Ok(()) };
    let Some(key) = new_key(writer, table) else { return Ok(()) };
    let lake = catalog::with_relation(cold, pg_sys::AccessShareLock, Lake::of)?;
    let Some((cutoff, lake)) = lake.filter(|lake| lake.locks_late()).and_then(|lake| Some((lake.cutoff?, lake))) else {
        return Ok(());
    };
    // SAFETY: the key has the type of the cutoff, belongs to this plan, and uses no column.
    let is_cold = unsafe { Expression::new(cutoff.condition(key, true).node(), top, top.estate().new_context()) };
    // An error is left to the executor, which raises it only if a row matches.
    match subxact::attempt(|| is_cold.value()).flatten() {
        Some(value) if value.value() != 0 => lake.lock_as_sole_writer(),
        _ => Ok(()),
    }
}

/// Returns the expression that an UPDATE assigns to the partition key, if it can be evaluated before the first row.
fn new_key(writer: Tree<'_, pg_sys::ModifyTableState>, table: pg_sys::Oid) -> Option<Tree<'_>> {
    let key = catalog::column_name(table, partition::key_column(table)?);
    let plan = writer.plan_state().plan();
    let assigned = plan.expect_kind::<pg_sys::ModifyTable>().update_colnos_lists().first()??;
    // SAFETY: the element is a list of integers in a valid plan.
    let assigned = unsafe { List::<i32>::new(assigned.as_ptr().cast()) };
    // The subplan has one output for each assigned column of the first partition, in the order of that list.
    let first = writer.first_target().relation().oid();
    let mut at = assigned.iter().position(|column| catalog::column_name(first, column as i16) == key)?;
    let mut source = plan.lefttree()?;
    loop {
        let value = source.targetlist().get(at)?.expr();
        match value.downcast::<pg_sys::Var>() {
            Some(var) if var.varno() == pg_sys::OUTER_VAR => at = var.varattno() as usize - 1,
            _ => return is_known_early(value).then_some(value),
        }
        source = match source.downcast::<pg_sys::Append>() {
            Some(append) => append.appendplans().first()?,
            None => source.lefttree()?,
        };
    }
}

fn is_known_early(value: Tree) -> bool {
    !(value.has_own_columns() || value.has_volatile_functions() || expressions::comes_from_nodes(value))
}
