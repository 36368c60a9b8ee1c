//! Chooses the index through which a scan reads its cold rows.
//!
//! Statistics of cold rows are often missing or old. A scan that finds too many rows goes on with a query, so a low estimate
//! does little harm, unless it keeps the engine from aggregating the rows. Such queries therefore get cautious estimates.

use pgrx::pg_sys::{self, Node, NodeTag as Tag, PlannerInfo, RelOptInfo};

use super::{
    costs::{BATCHED_KEY_COST, Estimate, FEW_ROWS, Need, READ_COST, ROW_COST},
    statistics,
};
use crate::{
    fdw::QUERY_COST,
    gucs,
    pg::{expressions, node},
    table::{
        custom_scan::SeekPlan,
        indexes::{
            description::{ColdIndex, Indexes},
            search::{Search, Test},
        },
        lake::Lake,
        sort_keys::SortKey,
    },
};

/// The cost of a round trip, and of a row from a copy. Rows from pages cost more, but at most as much as a scan of their row
/// groups, and repeated fetches lead to copies.
const SEEK_COST: f64 = 10.0;
const FETCH_COST: f64 = 0.5;
/// A scan gives up an index after this many rows, unless it expects more.
const ROWS_MAX: f64 = 2.0 * QUERY_COST / FETCH_COST;
/// The assumed value of a LIMIT that is a parameter.
const UNKNOWN_LIMIT: f64 = 24.0;
/// In a cautious estimate, a range leaves at least this share of the rows with certain first columns.
const RANGE_SHARE_MIN: f64 = 0.05;

pub struct Scan<'a> {
    pub root: *mut PlannerInfo,
    pub rel: *mut RelOptInfo,
    pub lake: &'a Lake,
    pub conditions: &'a [*mut Node],
    pub order: &'a [SortKey],
    pub rows: f64,
    pub is_joined: bool,
}

struct Candidate<'a> {
    index: &'a ColdIndex,
    /// The number of rows that are expected to be fetched.
    fetched: f64,
    /// The scan can stop when the query has enough rows.
    is_page: bool,
}

/// Returns the plan for a scan that names one row by the key of an index.
pub fn of_lookup(lake: &Lake, index: pg_sys::Oid) -> Option<SeekPlan> {
    gucs::indexes::serve_scans().then(|| Indexes::of(lake))??.find(index, 0)?;
    Some(SeekPlan { index: index.to_u32(), variant: 0, first_rows: FEW_ROWS as u32, rows_max: ROWS_MAX as u32 })
}

/// A cheap test of whether an index could serve a range table entry of a query that has not been planned.
///
/// # Safety
/// The query is valid, and is the statement or a part of it.
pub unsafe fn may_fit(lake: &Lake, statement: &pg_sys::Query, query: &pg_sys::Query, relid: i32) -> bool {
    let Some(indexes) = Indexes::of(lake).filter(|indexes| !indexes.all.is_empty()) else { return false };
    // SAFETY: the query is only read, and the cast follows a check of the tag.
    unsafe {
        let has_first_column = |tree: *mut Node| {
            node::walk(tree, &mut |found, depth| match node::cast::<pg_sys::Var, _>(found, Tag::T_Var) {
                Some(var)
                    if ((*var).varno, (*var).varlevelsup) == (relid, depth) && indexes.begin_with((*var).varattno) =>
                {
                    node::Step::Found
                }
                _ => node::Step::Into,
            })
        };
        let is_restricted = |it: &pg_sys::Query| {
            !it.limitCount.is_null() || it.jointree.as_ref().is_some_and(|from| !from.quals.is_null())
        };
        let may_be_min_or_max = query.hasAggs && query.groupClause.is_null();
        let is_page = !query.limitCount.is_null() && !query.sortClause.is_null() && !query.hasAggs;
        // The conditions on a view are those of another query.
        let may_be_restricted_outside = !std::ptr::eq(statement, query) && is_restricted(statement);
        has_first_column(query.jointree.cast())
            || ((is_page || may_be_min_or_max || may_be_restricted_outside)
                && has_first_column(query.targetList.cast()))
    }
}

impl Scan<'_> {
    /// Returns the cheapest use of an index, if that is cheaper than a query.
    ///
    /// # Safety
    /// The conditions are repeatable, and belong to the relation.
    pub unsafe fn choose(&self) -> Option<(SeekPlan, Estimate)> {
        let indexes = gucs::indexes::serve_scans().then(|| Indexes::of(self.lake))??;
        // SAFETY: the planner's nodes are only read.
        unsafe {
            let usable = node::members::<pg_sys::IndexOptInfo>((*self.rel).indexlist);
            let candidates = indexes.all.iter().filter_map(|index| {
                let info = usable.iter().map(|info| &**info).find(|info| info.indexoid == index.oid)?;
                index.has_rows_for(info).then(|| self.candidate(index, info))?
            });
            let best = candidates.min_by(|a, b| a.fetched.total_cmp(&b.fetched).then(b.is_page.cmp(&a.is_page)))?;
            let Candidate { index, fetched, is_page } = best;
            let first_rows = if is_page { fetched.ceil() } else { (2.0 * fetched).max(ROWS_MAX / 8.0) };
            let plan = SeekPlan {
                index: index.oid.to_u32(),
                variant: index.variant,
                first_rows: first_rows.clamp(1.0, ROWS_MAX) as u32,
                rows_max: (4.0 * fetched).max(ROWS_MAX) as u32,
            };
            let is_repeated = self.is_joined || self.conditions.iter().any(|it| expressions::comes_from_nodes(*it));
            let (opening, fetching) = (if is_repeated { BATCHED_KEY_COST } else { SEEK_COST }, fetched * FETCH_COST);
            let estimate = match self.wanted_rows().filter(|_| is_page) {
                Some(wanted) => {
                    let query = QUERY_COST + (*self.rel).tuples * READ_COST + self.rows * ROW_COST;
                    let run_cost = query.min(fetching * (self.rows / wanted).max(1.0));
                    Estimate { need: Need::IndexPage, startup_cost: opening, run_cost }
                }
                None => Estimate { need: Need::Keys, startup_cost: opening + fetching, run_cost: 0.0 },
            };
            // The scan tries the index all the same, and so a cached plan notices when it has been built.
            let is_in_doubt = index.was_declined_recently() && is_repeated;
            (*(*self.root).glob).transientPlan |= is_in_doubt;
            Some((plan, if is_in_doubt { Estimate { need: Need::Scan, ..estimate } } else { estimate }))
        }
    }

    /// Returns the number of rows after which the query will probably stop this scan.
    unsafe fn wanted_rows(&self) -> Option<f64> {
        // SAFETY: the planner's state has a query.
        let (root, query) = unsafe { (&*self.root, &*(*self.root).parse) };
        // Nothing tells how many rows a keyset from another relation skips. Equalities are not in this list.
        // SAFETY: the list holds RestrictInfo nodes.
        let is_filtered_by_join = unsafe {
            node::members::<pg_sys::RestrictInfo>((*self.rel).joininfo).iter().any(|it| (**it).is_pushed_down)
        };
        let needs_all = self.is_joined
            || is_filtered_by_join
            || summarizes(query)
            || (self.order.is_empty() && !root.query_pathkeys.is_null());
        match root.limit_tuples {
            _ if needs_all => None,
            known @ 0.0.. => Some(known.max(1.0)),
            _ if !query.limitCount.is_null() => Some(UNKNOWN_LIMIT),
            _ => Some(root.tuple_fraction).filter(|rows| *rows >= 1.0),
        }
    }

    /// Whether pushdown would return far fewer rows than the scan does.
    unsafe fn needs_caution(&self) -> bool {
        // SAFETY: each level has a query.
        unsafe {
            let levels = std::iter::successors(self.root.as_ref(), |level| level.parent_root.as_ref());
            levels.map(|level| &*level.parse).any(|query| summarizes(query) || !query.limitCount.is_null())
        }
    }

    unsafe fn candidate<'a>(&self, index: &'a ColdIndex, info: &pg_sys::IndexOptInfo) -> Option<Candidate<'a>> {
        // SAFETY: the conditions and the predicate belong to the relation.
        unsafe {
            let (relid, tuples) = ((*self.rel).relid, (*self.rel).tuples);
            let search = Search::new(&index.parts, relid, self.conditions);
            let direction = search.direction(&index.parts, self.order);
            (direction.is_some() || self.order.iter().all(SortKey::is_column)).then_some(())?;
            let wanted = direction.and(self.wanted_rows());
            let has_order = wanted.is_some() && !self.order.is_empty();
            (has_order || !search.conditions.is_empty() || !info.indpred.is_null()).then_some(())?;
            let share = |conditions: &[*mut Node]| statistics::cold_share(self.root, relid, conditions);
            let mut others = self.conditions.to_vec();
            others.retain(|it| !search.conditions.contains(it) && !pg_sys::list_member(info.indpred, it.cast()));
            // Nothing tells how many rows a keyset from subqueries skips if the index cannot apply it.
            let is_unbounded = search.conditions.is_empty() && info.indpred.is_null();
            (!(is_unbounded && others.iter().any(|it| expressions::comes_from_nodes(*it)))).then_some(())?;
            let (listed, bounds) = search.conditions.split_at(search.listed.len());
            let names_rows = info.unique
                && listed.len() == index.parts.len()
                && search.listed.iter().all(|test| !matches!(test, Test::IsNull));
            let in_ranges = || {
                if names_rows {
                    return search.listed.iter().map(|test| statistics::values_of(test)).product();
                }
                let of_columns = match listed {
                    _ if !self.needs_caution() => share(&search.conditions),
                    [first, ..] if statistics::are_known(self.root, relid, *first) => {
                        share(listed) * share(bounds).max(RANGE_SHARE_MIN)
                    }
                    _ => 1.0,
                };
                tuples * of_columns * share(&node::members(info.indpred))
            };
            let fetched = match wanted {
                Some(wanted) if others.is_empty() && wanted <= ROWS_MAX / 2.0 => wanted,
                Some(wanted) => (wanted / share(&others)).min(in_ranges()),
                None => in_ranges(),
            };
            // A range on the first column usually prunes most files, whereas the rows of a key may be in any.
            let query = QUERY_COST + if listed.is_empty() { 0.0 } else { tuples * READ_COST };
            let is_selective = wanted.is_some() || names_rows || fetched < tuples / 2.0;
            (is_selective && fetched * FETCH_COST <= query).then_some(Candidate {
                index,
                fetched,
                is_page: wanted.is_some(),
            })
        }
    }
}

fn summarizes(query: &pg_sys::Query) -> bool {
    query.hasAggs || query.hasWindowFuncs || !query.groupClause.is_null() || !query.distinctClause.is_null()
}
