//! Estimates how many cold rows a B-tree or hash index finds for the conditions of a scan.
//!
//! Without statistics, or with bounds that are parameters, PostgreSQL takes any period for half a percent of the table. A
//! scan that finds too many rows goes on with a query, so that does little harm, unless it keeps the engine from aggregating
//! the rows. Such queries therefore get cautious estimates.

use pgrx::pg_sys::{self};

use super::{prices::Prices, statistics};
use crate::{
    pg::tree::Tree,
    table::indexes::{
        description::ColdIndex,
        search::{Search, Test},
    },
};

/// In a cautious estimate, a range leaves at least this share of the rows with certain first columns.
const RANGE_SHARE_MIN: f64 = 0.05;

/// Returns the indexes that the planner may use, and that have all rows which satisfy the conditions.
pub fn usable_indexes<'a>(
    prices: &'a Prices<'a>,
    conditions: &[Tree<'a>],
) -> Vec<(&'a ColdIndex, Tree<'a, pg_sys::IndexOptInfo>)> {
    let known = prices.rel.indexlist();
    let all = prices.indexes.iter().flat_map(|indexes| &indexes.all);
    all.filter_map(|index| {
        let info = known.iter().find(|info| info.indexoid() == index.oid)?;
        index.has_rows_for(info, conditions).then_some((&**index, info))
    })
    .collect()
}

/// Whether a query returns far fewer rows than it reads, or needs all of them for its first.
pub fn summarizes(query: Tree<pg_sys::Query>) -> bool {
    query.has_aggs()
        || query.has_window_funcs()
        || !query.group_clause().is_empty()
        || !query.distinct_clause().is_empty()
}

/// Whether pushdown would return far fewer rows than the scans of a query level do.
pub fn reduces_rows(root: Tree<pg_sys::PlannerInfo>) -> bool {
    root.levels().map(|level| level.query()).any(|query| summarizes(query) || query.limit_count().is_some())
}

pub struct Ranges<'a> {
    prices: &'a Prices<'a>,
    index: &'a ColdIndex,
    info: Tree<'a, pg_sys::IndexOptInfo>,
    pub search: Search<'a>,
}

impl<'a> Ranges<'a> {
    pub fn new(
        prices: &'a Prices<'a>,
        (index, info): (&'a ColdIndex, Tree<'a, pg_sys::IndexOptInfo>),
        conditions: &[Tree<'a>],
    ) -> Self {
        Self { prices, index, info, search: Search::new(&index.parts, prices.relid(), conditions) }
    }

    /// Whether the ranges or the predicate of the index apply a condition.
    pub fn applies(&self, condition: Tree<'a>) -> bool {
        self.search.conditions.contains(&condition) || self.info.indpred().iter().any(|own| own.equals(condition))
    }

    pub fn is_unbounded(&self) -> bool {
        self.search.conditions.is_empty() && self.info.indpred().is_empty()
    }

    /// Whether each range has at most one row.
    pub fn names_rows(&self) -> bool {
        self.info.unique()
            && self.search.listed.len() == self.index.parts.len()
            && self.search.listed.iter().all(|test| !matches!(test, Test::IsNull))
    }

    /// A scan that `is_sorted` needs no caution about parameters, because its query would let the engine find the first rows too.
    pub fn rows(&self, is_sorted: bool) -> f64 {
        let Self { prices, search, .. } = self;
        let (listed, bounds) = search.conditions.split_at(search.listed.len());
        if self.names_rows() {
            return search.listed.iter().map(|test| statistics::values_of(test)).product();
        }
        let is_known = |value| prices.root.estimate_value(value).is::<pg_sys::Const>();
        let has_known_bounds = || search.bounds.iter().flat_map(Test::operands).all(|it| is_known(it.value));
        let share = match search.conditions.first() {
            _ if !reduces_rows(prices.root) => prices.share(&search.conditions),
            Some(first) if !statistics::are_known(prices.root, prices.relid(), *first) => 1.0,
            _ if is_sorted || has_known_bounds() => prices.share(&search.conditions),
            _ if listed.is_empty() => 1.0,
            _ => prices.share(listed) * prices.share(bounds).max(RANGE_SHARE_MIN),
        };
        (prices.cold_rows * share * prices.share(&self.info.indpred().to_vec())).max(1.0)
    }
}
