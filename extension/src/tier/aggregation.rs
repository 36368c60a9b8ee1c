//! Decides which aggregations of a statement are [distributed](super::distribute) over the tiers.
//!
//! That pays off if each tier reduces its rows to few groups. With many groups, PostgreSQL would hash or sort nearly all rows
//! twice, and would then run the rest of the query too, so it is faster to send the hot rows to the engine. The same
//! holds if there are [many hot rows](coldfront_core::plan_choice::has_many_hot_rows).

use pgrx::pg_sys::{self, Query};

use super::{
    combine::{self, Kind},
    distribute::{self, distribute, is_grouped},
    limit,
    tiered_table::{self, Tiered},
};
use crate::{
    catalog::lake_summary,
    pg::{
        catalog,
        tree::{Tree, Walk},
    },
};

/// PostgreSQL combines fewer groups than this in a few milliseconds.
const MANY_GROUPS: f64 = 10_000.0;
/// Combining a group takes about as long as sending this many hot rows.
const HOT_ROWS_PER_GROUP: f64 = 20.0;
/// The assumed number of values of a key that is computed or has no statistics.
const UNKNOWN_VALUES: f64 = 12.0;

/// Whether this module decides about a query. A plain DISTINCT counts as an aggregation.
pub fn is_aggregation(query: Tree<Query>) -> bool {
    is_grouped(query)
        || (!query.distinct_clause().is_empty() && !query.has_distinct_on() && query.limit_count().is_none())
}

/// Returns a query and its subqueries, each before those that it contains.
pub(super) fn queries(query: Tree<Query>) -> Vec<Tree<Query>> {
    let mut all = Vec::new();
    query.for_each_query(|inner| all.push(inner));
    all
}

/// Distributes the aggregations of a query and its subqueries. Returns whether it has changed.
pub fn split_all(query: Tree<Query>) -> bool {
    // Distributing a query replaces only its subqueries, which have had their turn.
    queries(query).into_iter().rev().filter(|inner| split(*inner)).count() > 0
}

/// Like [`split_all`], without the subqueries.
pub fn split(query: Tree<Query>) -> bool {
    is_aggregation(query) && distribute(query).is_some()
}

/// Whether [`split_all`] would change a query.
pub fn is_divisible(query: Tree<Query>) -> bool {
    split_all(query.copy())
}

/// Whether a query or a subquery aggregates a tiered table, and needs each row for that. By itself, a cold tier can often supply
/// its count and its extremes from the manifests, and an index of the hot tier its extremes and its first groups.
pub fn reads_each_row(query: Tree<Query>) -> bool {
    let needs_values = |call: &Tree<pg_sys::Aggref>| {
        !call.aggdistinct().is_empty() || !matches!(combine::kind(call.aggfnoid()), Some(Kind::Count | Kind::Extreme))
    };
    queries(query).into_iter().filter(|inner| is_aggregation(*inner) && !stops_early(*inner)).any(|inner| {
        let has_keys = !(inner.group_clause().is_empty() && inner.distinct_clause().is_empty());
        distribute::find_union(inner).is_some()
            && (has_keys || inner.target_list().own_nodes::<pg_sys::Aggref>().iter().any(needs_values))
    })
}

fn stops_early(query: Tree<Query>) -> bool {
    limit::has_plain_limit(query) && distribute::is_sorted_by_groups(query)
}

/// Whether a query or a subquery aggregates a tiered table into many groups.
pub fn has_large(query: Tree<Query>) -> bool {
    queries(query).into_iter().any(|inner| has_many_groups(inner))
}

fn has_many_groups(query: Tree<Query>) -> bool {
    let keys = if is_grouped(query) { query.group_clause() } else { query.distinct_clause() };
    if keys.is_empty() || !is_aggregation(query) || stops_early(query) {
        return false;
    }
    let Some((reader, index)) = distribute::find_union(query) else { return false };
    let Some(tiered) = Tiered::of_entry(reader.entry(index)) else { return false };
    let hot_rows = if tiered.is_by_rows() { hot_rows(&tiered) } else { catalog::analyzed_rows(tiered.hot.relation) };
    let rows = hot_rows + cold_rows(&tiered);
    let values = |clause: Tree<pg_sys::SortGroupClause>| {
        let key = clause.target_in(query.target_list()).expr();
        n_distinct(query, key, &tiered).map(f64::from).map_or(UNKNOWN_VALUES, |n| n.max(-n * rows).max(1.0))
    };
    let groups: f64 = keys.iter().map(values).product();
    groups.min(rows) >= MANY_GROUPS.max(hot_rows / HOT_ROWS_PER_GROUP)
}

/// Estimates the size of a cold tier without the engine.
pub fn cold_rows(tiered: &Tiered) -> f64 {
    let rows = |cold: &tiered_table::Side| {
        let summary = lake_summary::newest(&catalog::cold_table(cold.relation).table).ok().flatten();
        summary.map_or_else(|| catalog::analyzed_rows(cold.relation), |(summary, _)| summary.rows as f64)
    };
    tiered.cold_sides().iter().map(rows).sum()
}

/// Estimates the size of a hot tier from those of its heaps.
pub fn hot_rows(tiered: &Tiered) -> f64 {
    let heaps = catalog::with_descendants(tiered.hot.relation, pg_sys::NoLock).into_iter();
    heaps.filter(|it| catalog::relation_kind(*it) == b'r').map(catalog::analyzed_rows).sum()
}

/// Returns [`catalog::n_distinct`] of an expression that is a column of the table, possibly through subqueries.
fn n_distinct(query: Tree<Query>, key: Tree, tiered: &Tiered) -> Option<f32> {
    let var = key.downcast::<pg_sys::Var>().filter(|var| var.varlevelsup() == 0)?;
    let (entry, at) = (query.entry(var.varno()), usize::try_from(var.varattno() - 1).ok()?);
    if let Some(keys) = entry.group_expressions() {
        return n_distinct(query, keys.at(at), tiered);
    }
    if entry.relid() == tiered.table {
        let of_side = |side: &tiered_table::Side| catalog::n_distinct(side.relation, *side.attributes.get(at)?);
        return of_side(&tiered.cold).or_else(|| of_side(&tiered.hot));
    }
    let inner = entry.subquery()?;
    n_distinct(inner, inner.target_list().get(at)?.expr(), tiered)
}
