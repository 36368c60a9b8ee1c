//! Estimates how many cold rows a B-tree or hash index finds for the conditions of a scan.
//!
//! Without statistics, or with bounds that are parameters, PostgreSQL takes any period for half a percent of the table. A
//! scan that finds too many rows goes on with a query, so that does little harm, unless it keeps the engine from aggregating
//! the rows. Such queries therefore get cautious estimates.

use pgrx::pg_sys::{self, Node, NodeTag as Tag};

use super::{prices::Prices, statistics};
use crate::{
    pg::node,
    table::indexes::{
        description::ColdIndex,
        search::{Search, Test},
    },
};

/// In a cautious estimate, a range leaves at least this share of the rows with certain first columns.
const RANGE_SHARE_MIN: f64 = 0.05;

/// Returns the indexes that the planner may use, and that have all rows which satisfy the conditions.
///
/// # Safety
/// The conditions belong to the relation.
pub unsafe fn usable_indexes<'a>(
    prices: &'a Prices,
    conditions: &[*mut Node],
) -> Vec<(&'a ColdIndex, &'a pg_sys::IndexOptInfo)> {
    // SAFETY: the list holds IndexOptInfo nodes, which live as long as the planner's state.
    unsafe {
        let known = node::members::<pg_sys::IndexOptInfo>((*prices.rel).indexlist);
        let all = prices.indexes.iter().flat_map(|indexes| &indexes.all);
        all.filter_map(|index| {
            let info = known.iter().map(|info| &**info).find(|info| info.indexoid == index.oid)?;
            index.has_rows_for(info, conditions).then_some((&**index, info))
        })
        .collect()
    }
}

/// Whether a query returns far fewer rows than it reads, or needs all of them for its first.
pub fn summarizes(query: &pg_sys::Query) -> bool {
    query.hasAggs || query.hasWindowFuncs || !query.groupClause.is_null() || !query.distinctClause.is_null()
}

/// Whether pushdown would return far fewer rows than the scans of a query level do.
///
/// # Safety
/// The planner's state is valid.
pub unsafe fn reduces_rows(root: *mut pg_sys::PlannerInfo) -> bool {
    // SAFETY: each level has a query.
    unsafe {
        let levels = std::iter::successors(root.as_ref(), |level| level.parent_root.as_ref());
        levels.map(|level| &*level.parse).any(|query| summarizes(query) || !query.limitCount.is_null())
    }
}

pub struct Ranges<'a> {
    prices: &'a Prices,
    index: &'a ColdIndex,
    info: &'a pg_sys::IndexOptInfo,
    pub search: Search,
}

impl<'a> Ranges<'a> {
    /// # Safety
    /// The conditions are repeatable, belong to the relation, and outlive the result.
    pub unsafe fn new(
        prices: &'a Prices,
        (index, info): (&'a ColdIndex, &'a pg_sys::IndexOptInfo),
        conditions: &[*mut Node],
    ) -> Self {
        // SAFETY: the arguments are passed on unchanged.
        Self { prices, index, info, search: unsafe { Search::new(&index.parts, prices.relid(), conditions) } }
    }

    /// Whether the ranges or the predicate of the index apply a condition.
    ///
    /// # Safety
    /// The condition is valid.
    pub unsafe fn applies(&self, condition: *mut Node) -> bool {
        // SAFETY: the predicate is a list of conditions.
        self.search.conditions.contains(&condition)
            || unsafe { pg_sys::list_member(self.info.indpred, condition.cast()) }
    }

    pub fn is_unbounded(&self) -> bool {
        self.search.conditions.is_empty() && self.info.indpred.is_null()
    }

    /// Whether each range has at most one row.
    pub fn names_rows(&self) -> bool {
        self.info.unique
            && self.search.listed.len() == self.index.parts.len()
            && self.search.listed.iter().all(|test| !matches!(test, Test::IsNull))
    }

    pub fn rows(&self) -> f64 {
        let Self { prices, search, .. } = self;
        let (listed, bounds) = search.conditions.split_at(search.listed.len());
        // SAFETY: the conditions and the predicate belong to the relation.
        unsafe {
            if self.names_rows() {
                return search.listed.iter().map(|test| statistics::values_of(test)).product();
            }
            let is_known = |value| (*pg_sys::estimate_expression_value(prices.root, value)).type_ == Tag::T_Const;
            let has_known_bounds = || search.bounds.iter().flat_map(Test::operands).all(|it| is_known(it.value));
            let share = match search.conditions.first() {
                _ if !reduces_rows(prices.root) => prices.share(&search.conditions),
                Some(first) if !statistics::are_known(prices.root, prices.relid(), *first) => 1.0,
                _ if has_known_bounds() => prices.share(&search.conditions),
                _ if listed.is_empty() => 1.0,
                _ => prices.share(listed) * prices.share(bounds).max(RANGE_SHARE_MIN),
            };
            (prices.cold_rows * share * prices.share(&node::members(self.info.indpred))).max(1.0)
        }
    }
}
