//! Predicts what a scan of a real table will need of the lake, and what that costs. No result depends on a prediction.
//!
//! A scan may need no cold rows, a few that an index finds, or a query in the engine ([`Need`]). PostgreSQL's own costs
//! know nothing of that. For example, `ORDER BY ts DESC LIMIT 10` on a tiered table usually ends within the hot rows if
//! it reads them in order. A scan with a sort above it might look as cheap, but would read the cold rows too, and would
//! fail while the lake is down. The unsorted path is therefore charged for a query, and the sorted one is not.

use std::cell::OnceCell;

use pgrx::pg_sys::{self, NodeTag as Tag, PlannerInfo, RelOptInfo};

use super::{
    early_stop::{self, TOP_N_ROWS_MAX},
    prices::{BATCHED_KEY_COST, CACHED_ROW_COST, Prices, READ_COST, ROW_COST, SEEK_COST},
    seeks::{self, Scan, Seek, UNKNOWN_LIMIT},
    subqueries,
};
use crate::{
    fdw::{QUERY_COST, estimate},
    pg::{
        expressions,
        tree::{List, Tree},
    },
    scan::comparisons,
    table::{
        lake::Lake,
        scan::{cold_bounds::ColdBounds, sort_keys::SortKey},
    },
    tier::bounds,
};

/// What a top-N scan that may do without the lake is worth, against a plan that certainly needs it.
const INDEPENDENCE: f64 = QUERY_COST / 5.0;
/// The weight of the cost of an index under `coldfront.force_plan = index`.
const FORCED_WEIGHT: f64 = 0.01;
/// The cost of a key of a subquery, which needs a query of its own if its row is cold.
const SINGLE_KEY_COST: f64 = QUERY_COST / 20.0;
/// Pushdown could save nothing on this number of rows.
pub const FEW_ROWS: f64 = 100.0;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Need {
    /// The bounds of the cold rows exclude the conditions.
    Nothing,
    /// The scan is sorted, and the hot rows come first.
    LaterRows,
    /// An index supplies the first rows.
    IndexTopN,
    /// Few rows match, which may all be hot.
    Keys,
    /// Indexes find the rows.
    Index,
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
    /// `needed` is a result of [`ColdBounds::needs`].
    pub fn of(root: Tree<PlannerInfo>, needed: Option<Tree>) -> Self {
        match needed.map(|it| root.estimate_value(it)) {
            Some(needed) if bounds::is_not_true(needed) => Self::Excluded,
            Some(needed) if !needed.is::<pg_sys::Const>() => Self::Undecided,
            _ => Self::Possible,
        }
    }
}

pub struct Estimate {
    pub need: Need,
    pub startup_cost: f64,
    pub run_cost: f64,
}

pub struct Costs<'a> {
    pub root: Tree<'a, PlannerInfo>,
    rel: Tree<'a, RelOptInfo>,
    lake: Option<&'a Lake>,
    /// A statement on hot rows is planned without these.
    prices: OnceCell<&'a Prices<'a>>,
    bounds: ColdBounds,
    pub verdict: Verdict,
    /// The query has a LIMIT, and its conditions exclude the rows at or above the cutoff.
    is_cold_top_n: bool,
}

impl<'a> Costs<'a> {
    /// The conditions are repeatable restrictions of `rel`.
    pub fn new(
        root: Tree<'a, PlannerInfo>,
        rel: Tree<'a, RelOptInfo>,
        lake: Option<&'a Lake>,
        conditions: &[Tree],
    ) -> Self {
        // The scan reports an error itself.
        let bounds = lake.and_then(|lake| ColdBounds::newest(lake).ok()).unwrap_or_default();
        let verdict = Verdict::of(root, bounds.needs(rel.builder(), rel.relid(), conditions));
        let is_cold_top_n = (root.query().limit_count().is_some() || early_stop::is_sorted_cursor(root))
            && Verdict::of(root, bounds.hot_rows_need(rel.relid(), conditions)) == Verdict::Excluded;
        Self { root, rel, lake, prices: OnceCell::new(), bounds, verdict, is_cold_top_n }
    }

    /// Returns the prices if an estimate has needed them.
    pub fn known_prices(&self) -> Option<&'a Prices<'a>> {
        self.prices.get().copied()
    }

    /// Whether this is a top-N query that begins with hot rows.
    pub fn begins_with_hot_rows(&self, order: &[SortKey]) -> bool {
        !self.is_cold_top_n
            && self.root.limit_tuples() <= TOP_N_ROWS_MAX
            && order.first().is_some_and(|key| key.before_cold_rows(&self.bounds).is_some())
    }

    /// Whether a top-N scan that begins with the hot partitions is expected to go on to this one.
    fn reaches_cold_partition(&self) -> bool {
        let hot_rows = self.rel.top_parent().map(|parent| parent.rows() - self.rel.rows());
        let wanted = if self.root.limit_tuples() < 0.0 { UNKNOWN_LIMIT } else { self.root.limit_tuples() };
        self.verdict == Verdict::Possible
            && self.lake.is_some_and(|lake| lake.cutoff.is_some())
            && hot_rows.is_some_and(|rows| rows < wanted)
    }

    pub fn has_hot_rows(&self) -> bool {
        self.lake.is_some_and(|lake| lake.keeps_hot_rows)
    }

    /// Returns the share of the cost of PostgreSQL's own path that is due to the heap part. It has charged for all rows.
    pub fn heap_weight(&self, own: Tree<pg_sys::Path>, wanted: &[SortKey]) -> f64 {
        let Some(lake) = self.lake else { return 1.0 };
        // Any other heap part is small, so its cost only breaks ties.
        if !lake.keeps_hot_rows {
            return 0.001;
        }
        // The first has been corrected already, and the second needs the cost of each row rather than that of all.
        if self.verdict == Verdict::Excluded || self.begins_with_hot_rows(wanted) {
            return 1.0;
        }
        let share = 1.0 - estimate::table_rows(&lake.cold.table).unwrap_or(0.0) / self.rel.tuples().max(1.0);
        share.max(if own.pathtype() == Tag::T_SeqScan { 0.0 } else { 1.0 / own.rows().max(1.0) })
    }

    /// Estimates a scan for `rows` rows. `joins` are those of its conditions that have values of other relations, and
    /// `wanted` is the sort order of a top-N query.
    pub fn of_scan(
        &self,
        (conditions, joins): (&[Tree], &[Tree]),
        rows: f64,
        is_lookup: bool,
        (order, wanted): (&[SortKey], &[SortKey]),
    ) -> Estimate {
        let is_key =
            |key: comparisons::Equality| key.value.unlabeled().is::<pg_sys::Var>() && key.batch_hashes().is_some();
        let tuples = self.rel.tuples();
        let is_batched = joins.iter().any(|join| comparisons::equality(*join, self.rel.relid()).is_some_and(is_key));
        let is_correlated = conditions.iter().any(|condition| expressions::comes_from_nodes(*condition));
        let (is_joined, is_few) = (!joins.is_empty(), is_lookup || rows <= FEW_ROWS);
        let is_top_n = !order.is_empty() && self.root.limit_tuples() <= TOP_N_ROWS_MAX;
        let is_hot_top_n = !is_joined && self.begins_with_hot_rows(wanted);
        // The values that the plan gets at run time may lie beyond the bounds.
        let may_be_hot =
            !is_joined && self.verdict == Verdict::Undecided && (is_few || is_top_n) && !self.is_cold_top_n;
        let is_unbatched = is_correlated && !is_joined && subqueries::is_in_expression(self.root);
        let round_trip = |is_needed| if is_unbatched && is_needed { SEEK_COST } else { 0.0 };
        let is_cold = self.lake.is_some() && self.verdict == Verdict::Possible;
        let flat = |need, startup_cost| Estimate { need, startup_cost, run_cost: rows * ROW_COST };
        let has_few_rows_per_key = || tuples * rows / self.rel.rows().max(1.0) <= FEW_ROWS;
        let lake = match self.lake {
            _ if self.verdict == Verdict::Excluded => {
                return Estimate { need: Need::Nothing, startup_cost: 0.0, run_cost: 0.0 };
            }
            _ if is_lookup && !is_joined => {
                return flat(Need::Keys, if is_correlated { BATCHED_KEY_COST + round_trip(is_cold) } else { 0.0 });
            }
            // The keys of a join may all be hot. Further conditions could leave few rows of many that have to be fetched.
            Some(lake) if is_batched && is_few && lake.is_tier() && (is_lookup || has_few_rows_per_key()) => {
                return flat(Need::Keys, BATCHED_KEY_COST + rows * CACHED_ROW_COST);
            }
            _ if may_be_hot && order.is_empty() && !is_correlated => return flat(Need::Keys, 0.0),
            // No index may tempt the planner away from a top-N scan that does without the lake.
            _ if is_hot_top_n && !self.reaches_cold_partition() => {
                return if order.is_empty() {
                    flat(Need::Scan, QUERY_COST + tuples * READ_COST)
                } else {
                    flat(Need::LaterRows, 0.0)
                };
            }
            Some(lake) => lake,
            None => return flat(if is_lookup { Need::Keys } else { Need::Scan }, BATCHED_KEY_COST),
        };
        let prices = self.prices.get_or_init(|| Prices::of(self.root, self.rel, lake));
        let scan = Scan { prices, conditions, order, is_joined };
        let found = match scan.choose() {
            Some(mut seek) => {
                // The bounds rarely exclude a value of a column that does not rise with the time.
                seek.cost += round_trip(is_cold || prices.span(conditions) == prices.cold_rows);
                of_seek(&scan, &seek, may_be_hot)
            }
            None if is_batched => flat(if is_few { Need::Keys } else { Need::Scan }, 2.0 * BATCHED_KEY_COST),
            None if may_be_hot => flat(Need::Keys, if is_correlated { SINGLE_KEY_COST } else { 0.0 }),
            None => spread(&scan, Need::Scan, scan.query_cost()),
        };
        // The union of the tiers reads the hot partitions first too if it is sorted by their key.
        let is_by_time = lake.cutoff.zip(order.first()).is_some_and(|(cutoff, key)| cutoff.key == key.attribute);
        match is_hot_top_n {
            true if order.is_empty() => Estimate { startup_cost: found.startup_cost + INDEPENDENCE, ..found },
            true if found.need != Need::Scan || !is_by_time => Estimate { need: Need::LaterRows, ..found },
            _ => found,
        }
    }

    /// Returns the leading path keys by which the query sorts.
    pub fn useful_order(&self, keys: List<pg_sys::PathKey>) -> Vec<SortKey> {
        // Path keys are canonical, so they are equal only if they are the same.
        let keys = keys.iter().zip(self.root.query_pathkeys());
        keys.map_while(|(own, wanted)| (own == wanted).then(|| SortKey::of(own, self.rel))?).collect()
    }
}

fn of_seek(scan: &Scan, seek: &Seek, may_be_hot: bool) -> Estimate {
    let need = match seek.is_top_n {
        true => Need::IndexTopN,
        false if may_be_hot => Need::Keys,
        false => Need::Index,
    };
    // The scan tries the index all the same, and a cached plan is made again after a while.
    if seek.lacks_files {
        scan.prices.root.global().set_transient_plan(true);
    }
    match seek.lacks_files {
        _ if seeks::is_forced() => spread(scan, need, seek.cost * FORCED_WEIGHT),
        true if scan.is_repeated() => spread(scan, Need::Scan, seek.cost),
        true => spread(scan, need, scan.query_cost()),
        false => spread(scan, need, seek.cost),
    }
}

/// Divides the cost of the rows that the query needs into a start-up cost and a run cost. PostgreSQL charges the latter only
/// for that fraction of the rows.
fn spread(scan: &Scan, need: Need, cost: f64) -> Estimate {
    let (rows, fraction) = scan.matches();
    let run_cost = (rows * scan.prices.received_row()).min(cost / fraction);
    Estimate { need, startup_cost: cost - run_cost * fraction, run_cost }
}
