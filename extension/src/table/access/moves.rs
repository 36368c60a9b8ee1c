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
    pg::{catalog, expressions, node, partition, subxact, tree::Tree},
    table::lake::Lake,
};

/// Takes the lock if the statement gives all its rows the same key, and that key is cold.
///
/// # Safety
/// The executor has started, and `top` is the root of its plan.
pub(super) unsafe fn lock_destination(top: *mut pg_sys::PlanState) -> Result<()> {
    // SAFETY: the nodes are initialized, and the statement has locked the tiered table.
    unsafe {
        let Some(writer) = node::cast::<pg_sys::ModifyTableState>(top) else {
            return Ok(());
        };
        let table = (*(*(*writer).rootResultRelInfo).ri_RelationDesc).rd_id;
        let moves_rows = (*writer).operation == pg_sys::CmdType::CMD_UPDATE;
        let Some(((cold, _), key)) =
            moves_rows.then(|| tier_tree::tiers(table).zip(new_key(&*writer, table))).flatten()
        else {
            return Ok(());
        };
        let lake = catalog::with_relation(cold, pg_sys::AccessShareLock, |cold| Lake::of(cold))?;
        let Some((cutoff, lake)) = lake.filter(|lake| lake.locks_late()).and_then(|lake| Some((lake.cutoff?, lake)))
        else {
            return Ok(());
        };
        let is_cold = pg_sys::ExecInitExpr(cutoff.condition(key, true).cast(), top);
        let context = pg_sys::CreateExprContext((*top).state);
        // An error is left to the executor, which raises it only if a row matches.
        match subxact::attempt(|| expressions::evaluate(is_cold, context)) {
            Some((value, false)) if value.value() != 0 => lake.lock_as_sole_writer(),
            _ => Ok(()),
        }
    }
}

/// Returns the expression that an UPDATE assigns to the partition key, if it can be evaluated before the first row.
unsafe fn new_key(writer: &pg_sys::ModifyTableState, table: pg_sys::Oid) -> Option<*mut pg_sys::Node> {
    // SAFETY: the subplan has one output for each assigned column of the first partition, in the order of that list.
    unsafe {
        let plan = &*writer.ps.plan.cast::<pg_sys::ModifyTable>();
        let first = (*(*writer.resultRelInfo).ri_RelationDesc).rd_id;
        let key = catalog::column_name(table, partition::key_column(table)?);
        let assigned = node::integers(*node::members(plan.updateColnosLists).first()?);
        let mut at = assigned.into_iter().position(|column| catalog::column_name(first, column as i16) == key)?;
        let mut source = plan.plan.lefttree;
        loop {
            let output = node::members::<pg_sys::TargetEntry>(source.as_ref()?.targetlist);
            let value = (**output.get(at)?).expr.cast::<pg_sys::Node>();
            match node::cast::<pg_sys::Var>(value) {
                Some(var) if (*var).varno == pg_sys::OUTER_VAR => at = (*var).varattno as usize - 1,
                _ => return is_known_early(value).then_some(value),
            }
            source = match node::cast::<pg_sys::Append>(source) {
                Some(append) => *node::members((*append).appendplans).first()?,
                None => (*source).lefttree,
            };
        }
    }
}

unsafe fn is_known_early(value: *mut pg_sys::Node) -> bool {
    // SAFETY: the expression is valid.
    unsafe {
        !(pg_sys::contain_var_clause(value)
            || pg_sys::contain_volatile_functions(value)
            || expressions::comes_from_nodes(Tree::optional(value)))
    }
}
