//! Enforces `coldfront.allow_mixed_writes = off`: with its current values, an UPDATE or DELETE may change only one tier and
//! may not move rows out of it.

use pgrx::pg_sys::{self, CmdType};

use super::{
    bounds::{self, Bound},
    quals,
    tiered_table::{self, Tiered},
    values::Values,
};
use crate::{
    error::{Error, Result},
    pg::{catalog, node},
};

/// # Safety
/// `query` is a valid query tree whose relations are locked.
pub unsafe fn refuse(query: *mut pg_sys::Query, values: &Values) -> Result<()> {
    // SAFETY: an UPDATE or DELETE has a target and a join tree, and each cast follows a check of the tag.
    unsafe {
        // A referential action has to reach all rows.
        if ![CmdType::CMD_UPDATE, CmdType::CMD_DELETE].contains(&(*query).commandType)
            || pg_sys::InNoForceRLSOperation()
        {
            return Ok(());
        }
        let varno = (*query).resultRelation;
        let Some(tiered) = Tiered::of((*quals::entry(query, varno)).relid)
            .filter(|tiered| !tiered.is_all_hot() && !tiered.is_by_rows())
        else {
            return Ok(());
        };
        let where_clause = values.fold((*(*query).jointree).quals);
        let [hot, cold] = [&tiered.hot, &tiered.cold].map(|side| {
            let needed = Bound::of_clause(tiered.condition(side, varno)).and_then(|bound| bound.needs(where_clause));
            needed.is_none_or(|needed| !bounds::is_not_true(values.fold_now(needed)))
        });
        let assignments = node::members::<pg_sys::TargetEntry>((*query).targetList);
        let new_key =
            assignments.into_iter().find(|assigned| !(**assigned).resjunk && (**assigned).resno == tiered.key);
        let is_mixed =
            match new_key.map(|key| values.fold_now(tiered_table::condition_on(&tiered.cold, (*key).expr.cast()))) {
                None => hot && cold,
                Some(is_cold) if !pgrx::is_a(is_cold, pg_sys::NodeTag::T_Const) => hot || cold,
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
    }
    Ok(())
}
