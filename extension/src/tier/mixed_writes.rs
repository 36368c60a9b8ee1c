//! Enforces `coldfront.allow_mixed_writes = off`: with its current values, an UPDATE or DELETE may change only one tier and
//! may not move rows out of it.

use pgrx::pg_sys::{self, CmdType};

use super::{
    bounds::{self, Bound},
    tiered_table::{self, Tiered},
    values::Values,
};
use crate::{
    error::{Error, Result},
    pg::{catalog, tree::Tree},
};

pub fn refuse(query: Tree<pg_sys::Query>, values: &Values) -> Result<()> {
    // SAFETY: the function only reads a variable of this process.
    let is_referential_action = || unsafe { pg_sys::InNoForceRLSOperation() };
    // A referential action has to reach all rows.
    if ![CmdType::CMD_UPDATE, CmdType::CMD_DELETE].contains(&query.command_type()) || is_referential_action() {
        return Ok(());
    }
    let varno = query.result_relation();
    let Some(tiered) =
        Tiered::of(query.entry(varno).relid()).filter(|tiered| !tiered.is_all_hot() && !tiered.is_by_rows())
    else {
        return Ok(());
    };
    let where_clause = query.where_clause().map(|clause| values.fold(clause));
    let [hot, cold] = [&tiered.hot, &tiered.cold].map(|side| {
        let needed = tiered
            .condition(query.builder(), side, varno)
            .and_then(Bound::of_clause)
            .and_then(|bound| bound.needs(where_clause?));
        needed.is_none_or(|needed| !bounds::is_not_true(values.fold_now(needed)))
    });
    let new_key = query.target_list().iter().find(|assigned| !assigned.resjunk() && assigned.resno() == tiered.key);
    // SAFETY: an assigned value has the type of its column.
    let becomes_cold = new_key.map(|key| unsafe { tiered_table::condition_on(&tiered.cold, key.expr()) });
    let is_mixed = match becomes_cold.map(|condition| values.fold_now(condition)) {
        None => hot && cold,
        Some(is_cold) if !is_cold.is::<pg_sys::Const>() => hot || cold,
        Some(is_cold) if bounds::is_not_true(is_cold) => cold,
        Some(_) => hot,
    };
    if is_mixed && values.has_unbound_parameters(query) {
        values.undecided.set(true);
    } else if is_mixed {
        return Err(Error::refused(
            "0A000",
            format!(
                "coldfront: the statement may change both hot and cold rows of {}",
                catalog::qualified_name(tiered.table)
            ),
            "Add a condition on the partition column that selects one tier, or set coldfront.allow_mixed_writes = on.",
        ));
    }
    Ok(())
}
