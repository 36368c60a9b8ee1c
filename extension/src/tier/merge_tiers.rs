//! MERGE on a tiered table. PostgreSQL's own MERGE handles the hot rows, and [`merge`] builds the parts for the cold
//! rows. Source rows that match neither tier are inserted into the tier for their key. All parts see the state before
//! the statement.

use pgrx::pg_sys;

use super::{
    evaluate_once,
    merge::{self, Change},
    merge_conflict,
    parts::{Names, Part, Parts},
    quals,
    route::{self, Tier},
    split::detached,
    values::Values,
    view::Tiered,
};
use crate::{
    error::Result,
    pg::{
        compat::{self, Match},
        node,
    },
};

const REMEDY: &str =
    "Use INSERT, UPDATE and DELETE, or compute volatile values first in a WITH query or a temporary table.";

/// Splits a MERGE into parts. Returns `None` if the MERGE on the hot table is sufficient.
///
/// # Safety
/// `query` is a valid MERGE whose target is the hot table.
pub unsafe fn parts(
    query: *mut pg_sys::Query,
    tiered: &Tiered,
    values: &Values,
    names: &mut Names,
) -> Result<Option<Parts>> {
    // SAFETY: `query` is a valid MERGE, and each part is built from its own deep copy.
    unsafe {
        let actions = node::members::<pg_sys::MergeAction>((*query).mergeActionList);
        if tiered.is_all_hot() || actions.iter().all(|action| (**action).commandType == pg_sys::CmdType::CMD_NOTHING) {
            return Ok(None);
        }
        tiered.refuse_missed_restore()?;
        let sets_key = |action: &*mut pg_sys::MergeAction| {
            (**action).commandType == pg_sys::CmdType::CMD_UPDATE && key_of((**action).targetList, tiered).is_some()
        };
        if actions.iter().any(sets_key) {
            return Err(tiered.refused("updating the partition column in MERGE is not supported", REMEDY));
        }
        let conditions = actions.iter().map(|action| (**action).qual).chain([compat::merge_condition(query)]);
        if conditions.into_iter().any(|condition| pg_sys::contain_volatile_functions(condition)) {
            return Err(tiered.refused("MERGE with a volatile condition is not supported", REMEDY));
        }
        let mut parts = evaluate_once::hoist_from_items(query, names, &|what, remedy| {
            tiered.refused(&format!("in a MERGE, {what}"), remedy)
        })?;
        let cold: *mut pg_sys::Query = node::copy(query);
        route::to_cold(cold, tiered);
        parts.extend(on_hot(query, tiered).map(|hot| Part::result(names.make("hot"), hot)));
        for change in merge::changes(cold) {
            if change.kind == Match::SourceOnly {
                continue;
            }
            let below = quals::condition_on_column(&tiered.cold, (*cold).resultRelation);
            if values.may_have_rows(change.query, node::copy(below)) {
                quals::restrict(change.query, below);
                change.when.apply(change.query);
                parts.push(Part::result(names.make(&format!("cold {}", change.label)), detached(change.query)));
            }
        }
        for change in merge::changes(query).into_iter().filter(|change| change.kind == Match::SourceOnly) {
            quals::restrict(
                change.query,
                merge::has_no_target(change.query, cold, quals::condition_on_column(&tiered.cold, 1)),
            );
            for (tier, label) in [(Tier::Hot, "into hot"), (Tier::Cold, "into cold")] {
                if let Some(insert) = insert(&change, query, tiered, values, tier)? {
                    parts.push(Part::result(names.make(label), insert));
                }
            }
        }
        Ok(Some(parts))
    }
}

/// Returns the expression that a target list assigns to the partition column.
unsafe fn key_of(targets: *mut pg_sys::List, tiered: &Tiered) -> Option<*mut pg_sys::Node> {
    // SAFETY: `targets` is a valid target list for the hot table.
    unsafe {
        let targets = node::members::<pg_sys::TargetEntry>(targets).into_iter();
        targets
            .filter(|target| !(**target).resjunk && (**target).resno == tiered.hot.key)
            .map(|target| (*target).expr.cast())
            .next()
    }
}

/// Returns the MERGE for the hot tier, unless no action can change a hot row.
unsafe fn on_hot(query: *mut pg_sys::Query, tiered: &Tiered) -> Option<*mut pg_sys::Query> {
    // SAFETY: `query` is valid, and only a deep copy of it is modified.
    unsafe {
        let hot: *mut pg_sys::Query = node::copy(query);
        let mut actions = node::members::<pg_sys::MergeAction>((*hot).mergeActionList);
        let insert = actions.iter().copied().find(|action| (**action).commandType == pg_sys::CmdType::CMD_INSERT);
        actions.retain(|action| compat::merge_match(*action) != Match::SourceOnly);
        if actions.iter().all(|action| (**action).commandType == pg_sys::CmdType::CMD_NOTHING) {
            return None;
        }
        for action in &actions {
            let above = quals::condition_on_column(&tiered.hot, (*hot).resultRelation);
            (**action).qual = pg_sys::make_and_qual(above, (**action).qual);
        }
        if let Some(insert) = insert {
            // The INSERT is unreachable. It makes the join an outer one, without which PostgreSQL drops a row that
            // stops matching.
            actions.extend([merge_conflict::guard_action(insert), insert]);
        }
        (*hot).mergeActionList = node::list(actions);
        Some(detached(hot))
    }
}

/// Returns the INSERT of the new rows that belong to a tier, or `None` if there cannot be any.
unsafe fn insert(
    change: &Change,
    query: *mut pg_sys::Query,
    tiered: &Tiered,
    values: &Values,
    tier: Tier,
) -> Result<Option<*mut pg_sys::Query>> {
    // SAFETY: the input trees are valid, and each new query is built from its own deep copy.
    unsafe {
        let out: *mut pg_sys::Query = node::copy(change.query);
        let mut when = change.when.clone();
        // A row without a key belongs to no tier. The hot table reports that error.
        let side = match key_of((*out).targetList, tiered) {
            Some(key) => values.side_of(key, tiered),
            None => Some(Tier::Hot),
        };
        if side.is_some_and(|side| side != tier) {
            return Ok(None);
        }
        if let Some(key) = key_of((*out).targetList, tiered).filter(|_| side.is_none()) {
            if pg_sys::contain_volatile_functions(key) {
                return Err(
                    tiered.refused("MERGE with a volatile value for the partition column is not supported", REMEDY)
                );
            }
            let below = quals::condition_on(&tiered.cold, node::copy(key));
            let belongs = if tier == Tier::Cold { below } else { quals::is_not_true(below) };
            when.require(out, belongs);
            route::mark_routed_insert(out, query);
        }
        when.apply(out);
        if tier == Tier::Cold {
            route::to_cold(out, tiered);
        }
        Ok(Some(detached(out)))
    }
}
