//! Decides which aggregations of a statement are [distributed](super::distribute) over the tiers.
//!
//! That pays off if each tier reduces its rows to few groups. With many groups, PostgreSQL would hash or sort nearly all rows
//! twice, and would then run the rest of the query too, so it is faster to send the hot rows to the engine.

use pgrx::pg_sys::{self, Query};

use super::{
    distribute::{self, distribute, is_grouped},
    limit, quals,
    tiered_table::{self, Tiered},
};
use crate::catalog::lake_summary;
use crate::pg::{
    catalog, compat,
    node::{self, Step},
};

/// PostgreSQL combines fewer groups than this in a few milliseconds.
const MANY_GROUPS: f64 = 10_000.0;
/// Combining a group takes about as long as sending this many hot rows.
const HOT_ROWS_PER_GROUP: f64 = 20.0;
/// The assumed number of values of a key that is computed or has no statistics.
const UNKNOWN_VALUES: f64 = 12.0;

/// Whether this module decides about a query. A plain DISTINCT counts as an aggregation.
pub fn is_aggregation(query: &Query) -> bool {
    is_grouped(query) || (!query.distinctClause.is_null() && !query.hasDistinctOn && query.limitCount.is_null())
}

/// Returns a query and its subqueries, each before those that it contains.
pub(super) unsafe fn queries(query: *mut Query) -> Vec<*mut Query> {
    let mut all = Vec::new();
    // SAFETY: the tree is valid, and the cast follows a check of the tag.
    unsafe {
        node::walk(query.cast(), &mut |found, _| {
            all.extend(node::cast::<Query>(found));
            Step::Into
        });
    }
    all
}

/// Distributes the aggregations of a query and its subqueries. Returns whether it has changed.
///
/// # Safety
/// `query` is a valid query tree that may be modified.
pub unsafe fn split_all(query: *mut Query) -> bool {
    // SAFETY: distributing a query replaces only its subqueries, which have had their turn.
    unsafe { queries(query).into_iter().rev().filter(|inner| split(*inner)).count() > 0 }
}

/// Like [`split_all`], without the subqueries.
///
/// # Safety
/// `query` is a valid query tree that may be modified.
pub unsafe fn split(query: *mut Query) -> bool {
    // SAFETY: the query is valid.
    unsafe { is_aggregation(&*query) && distribute(query).is_some() }
}

/// Whether a query or a subquery aggregates a tiered table into many groups.
///
/// # Safety
/// `query` is a valid query tree.
pub unsafe fn has_large(query: *mut Query) -> bool {
    // SAFETY: the tree is valid.
    unsafe { queries(query).into_iter().any(|inner| has_many_groups(inner)) }
}

unsafe fn has_many_groups(query: *mut Query) -> bool {
    // SAFETY: the clauses refer to the target list, and a Var of the grouping entry to one of its expressions.
    unsafe {
        let keys = if is_grouped(&*query) { (*query).groupClause } else { (*query).distinctClause };
        if keys.is_null()
            || !is_aggregation(&*query)
            || (limit::has_plain_limit(query) && distribute::is_sorted_by_groups(query))
        {
            return false;
        }
        let Some((reader, index)) = distribute::find_union(query) else { return false };
        let Some(tiered) = Tiered::of((*quals::entry(reader, index)).relid) else { return false };
        let hot_rows = catalog::analyzed_rows(tiered.hot.relation);
        let rows = hot_rows + cold_rows(&tiered);
        let values = |clause| {
            let key = (*pg_sys::get_sortgroupclause_tle(clause, (*query).targetList)).expr.cast();
            n_distinct(query, key, &tiered).map(f64::from).map_or(UNKNOWN_VALUES, |n| n.max(-n * rows).max(1.0))
        };
        let groups: f64 = node::members(keys).into_iter().map(values).product();
        groups.min(rows) >= MANY_GROUPS.max(hot_rows / HOT_ROWS_PER_GROUP)
    }
}

/// Estimates the size of a cold tier without the engine.
pub fn cold_rows(tiered: &Tiered) -> f64 {
    let summary = lake_summary::newest(&catalog::cold_table(tiered.cold.relation).table).ok().flatten();
    summary.map_or_else(|| catalog::analyzed_rows(tiered.cold.relation), |(summary, _)| summary.rows as f64)
}

/// Returns [`catalog::n_distinct`] of an expression that is a column of the table, possibly through subqueries.
unsafe fn n_distinct(query: *mut Query, key: *mut pg_sys::Node, tiered: &Tiered) -> Option<f32> {
    // SAFETY: a Var of this level refers to an entry of the range table, and to one of that entry's columns.
    unsafe {
        let var = &*node::cast::<pg_sys::Var>(key).filter(|var| (**var).varlevelsup == 0)?;
        let (entry, at) = (quals::entry(query, var.varno), usize::try_from(var.varattno - 1).ok()?);
        if let Some(keys) = compat::group_expressions(entry) {
            return n_distinct(query, node::members(keys)[at], tiered);
        }
        if (*entry).relid == tiered.table {
            let of_side = |side: &tiered_table::Side| catalog::n_distinct(side.relation, *side.attributes.get(at)?);
            return of_side(&tiered.cold).or_else(|| of_side(&tiered.hot));
        }
        let output = *node::members::<pg_sys::TargetEntry>((*entry).subquery.as_ref()?.targetList).get(at)?;
        n_distinct((*entry).subquery, (*output).expr.cast(), tiered)
    }
}
