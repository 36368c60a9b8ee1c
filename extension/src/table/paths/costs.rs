//! Predicts what a scan of a real table will need of the lake, and what that costs. No result depends on a prediction.

use pgrx::pg_sys::{self, NodeTag as Tag, PlannerInfo, RelOptInfo};

use crate::{
    fdw::QUERY_COST,
    pg::{expressions, node},
    table::{cold_bounds::ColdBounds, comparisons, lake::Lake, sort_keys::SortKey},
    tier::bounds,
};

/// The cost of each row that the engine reads, and of each row that it returns.
pub const READ_COST: f64 = 0.001;
pub const ROW_COST: f64 = 0.025;
/// The cost of a key that is looked up in a batch.
pub const BATCHED_KEY_COST: f64 = 2.0;
/// The cost of a key of a subquery, which needs a query of its own if its row is cold.
const SINGLE_KEY_COST: f64 = QUERY_COST / 20.0;
/// Pushdown could save nothing on this number of rows.
pub const FEW_ROWS: f64 = 100.0;
/// A greater LIMIT is not a page.
pub const PAGE_ROWS_MAX: f64 = 10_000.0;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Need {
    /// The bounds of the cold rows exclude the conditions.
    Nothing,
    /// The scan is sorted, and the hot rows come first.
    LaterRows,
    /// An index supplies the first rows.
    IndexPage,
    /// Few rows match. They may all be hot, or an index finds them.
    Keys,
    Scan,
}

/// What the bounds say about the conditions, with the values that are known now.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Excluded,
    Undecided,
    Possible,
}

impl Verdict {
    /// # Safety
    /// `needed` is a result of [`ColdBounds::needs`] in this planner run.
    pub unsafe fn of(root: *mut PlannerInfo, needed: Option<*mut pg_sys::Node>) -> Self {
        // SAFETY: the planner's nodes are only read.
        unsafe {
            match needed.map(|it| pg_sys::estimate_expression_value(root, it)) {
                Some(needed) if bounds::is_not_true(needed) => Self::Excluded,
                Some(needed) if (*needed).type_ != Tag::T_Const => Self::Undecided,
                _ => Self::Possible,
            }
        }
    }
}

pub struct Estimate {
    pub need: Need,
    pub startup_cost: f64,
    pub run_cost: f64,
}

pub struct Costs<'a> {
    pub root: &'a PlannerInfo,
    rel: *mut RelOptInfo,
    bounds: ColdBounds,
    pub verdict: Verdict,
    /// The query has a LIMIT, and its conditions exclude the rows at or above the cutoff.
    is_cold_page: bool,
}

impl Costs<'_> {
    /// # Safety
    /// The conditions are repeatable restrictions of `rel`, and the result does not outlive the planner's state.
    pub unsafe fn new(
        root: *mut PlannerInfo,
        rel: *mut RelOptInfo,
        lake: Option<&Lake>,
        conditions: &[*mut pg_sys::Node],
    ) -> Self {
        // The scan reports an error itself.
        let bounds = lake.and_then(|lake| ColdBounds::newest(lake).ok()).unwrap_or_default();
        // SAFETY: the planner's nodes are only read.
        unsafe {
            let verdict = Verdict::of(root, bounds.needs((*rel).relid, conditions));
            let is_cold_page = !(*(*root).parse).limitCount.is_null()
                && Verdict::of(root, bounds.hot_rows_need((*rel).relid, conditions)) == Verdict::Excluded;
            Self { root: &*root, rel, bounds, verdict, is_cold_page }
        }
    }

    /// Whether the query will probably stop after its first rows.
    pub fn stops_early(&self) -> bool {
        // SAFETY: the planner's state has a query.
        let query = unsafe { &*self.root.parse };
        !query.limitCount.is_null() && !query.hasAggs && !query.hasWindowFuncs && query.groupClause.is_null()
    }

    /// Whether the query wants a page that begins with hot rows.
    pub fn begins_with_hot_rows(&self, order: &[SortKey]) -> bool {
        !self.is_cold_page
            && self.root.limit_tuples <= PAGE_ROWS_MAX
            && order.first().is_some_and(|key| key.before_cold_rows(&self.bounds).is_some())
    }

    /// Estimates a scan for `rows` rows. `joins` are those of its conditions that have values of other relations.
    ///
    /// # Safety
    /// The conditions belong to the relation.
    pub unsafe fn of_scan(
        &self,
        (conditions, joins): (&[*mut pg_sys::Node], &[*mut pg_sys::Node]),
        rows: f64,
        is_lookup: bool,
        order: &[SortKey],
    ) -> Estimate {
        // SAFETY: the planner's nodes are only read.
        let (tuples, is_batched, is_correlated) = unsafe {
            let is_key = |key: comparisons::Equality| {
                (*comparisons::unlabeled(key.value)).type_ == Tag::T_Var && key.batch_hashes().is_some()
            };
            (
                (*self.rel).tuples,
                joins.iter().any(|join| comparisons::equality(*join, (*self.rel).relid).is_some_and(is_key)),
                conditions.iter().any(|condition| expressions::comes_from_nodes(*condition)),
            )
        };
        let returned = if conditions.is_empty() && order.is_empty() { tuples } else { rows };
        let fetching = returned * ROW_COST * if order.is_empty() { 1.0 } else { 2.0 };
        let (is_few, is_undecided) = (is_lookup || rows <= FEW_ROWS, self.verdict == Verdict::Undecided);
        let is_page = !order.is_empty() && self.root.limit_tuples <= PAGE_ROWS_MAX;
        let per_key = if is_correlated { SINGLE_KEY_COST } else { 0.0 };
        let (need, startup_cost, run_cost) = match self.verdict {
            Verdict::Excluded => (Need::Nothing, 0.0, 0.0),
            _ if is_batched => (if is_few { Need::Keys } else { Need::Scan }, 0.0, BATCHED_KEY_COST + fetching),
            _ if is_lookup && !joins.is_empty() => (Need::Scan, 0.0, QUERY_COST),
            _ if !joins.is_empty() => (Need::Scan, QUERY_COST + tuples * READ_COST, fetching),
            _ if self.begins_with_hot_rows(order) => (Need::LaterRows, 0.0, fetching),
            _ if is_lookup || (is_undecided && (is_few || is_page) && !self.is_cold_page) => {
                (Need::Keys, per_key, fetching)
            }
            _ if !order.is_empty() => (Need::Scan, QUERY_COST + tuples * READ_COST, fetching),
            _ => (Need::Scan, 0.0, QUERY_COST + tuples * READ_COST + fetching),
        };
        Estimate { need, startup_cost, run_cost }
    }

    /// Returns the leading path keys by which the query sorts.
    ///
    /// # Safety
    /// The path keys are canonical.
    pub unsafe fn useful_order(&self, keys: *mut pg_sys::List) -> Vec<SortKey> {
        // SAFETY: both lists hold canonical path keys, which are equal only if they are the same.
        unsafe {
            let wanted = node::members::<pg_sys::PathKey>(self.root.query_pathkeys);
            let keys = node::members::<pg_sys::PathKey>(keys).into_iter().zip(wanted);
            keys.map_while(|(own, wanted)| (own == wanted).then(|| SortKey::of(&*own, &*self.rel))?).collect()
        }
    }
}
