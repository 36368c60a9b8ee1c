//! Compares the indexes through which a scan could read its cold rows with each other, and with a query.

use pgrx::pg_sys::{self};

use super::{
    bitmaps, early_stop,
    prices::{
        BATCHED_KEY_COST, CACHED_ROW_COST, ENGINE_ROW_COST, ENTRY_COST, POSTING_COST, Prices, SEEK_COST,
        SKIPPED_ROW_COST,
    },
    ranges::{self, Ranges, summarizes},
};
use crate::{
    fdw::QUERY_COST,
    gucs::{self, indexes::ForcedPlan},
    pg::{
        expressions, functions,
        tree::{Step, Tree, Walk},
    },
    scan::comparisons,
    table::{
        indexes::{
            description::{ColdIndex, Indexes},
            reader::deleted_edges,
        },
        lake::Lake,
        scan::{
            custom_scan::{SKIPPED_ROWS_MIN, SeekPlan},
            sort_keys::SortKey,
        },
    },
};

/// The assumed value of a LIMIT that is a parameter.
pub const UNKNOWN_LIMIT: f64 = 24.0;
/// The first request of a scan that needs all its rows asks for between these numbers of them.
const FIRST_ROWS: [f64; 2] = [500.0, 4000.0];
/// A scan does not give up its index before it has found this many rows, nor before this many times its estimate.
const ROWS_MAX_MIN: f64 = 128.0;
const ESTIMATE_MARGIN: f64 = 2.0;
/// A bitmap counts its rows before it fetches any, so it loses little if they are many. If their number is a guess, there is
/// a good chance that they are very few, and only this share of their cost counts.
const GUESS_WEIGHT: f64 = 0.25;
/// A discarded row saves this share of the cost of a received one.
const UNPARSED_SAVING: f64 = 0.7;
/// A scan fetches previews if they spare it at least this many rows, and this many columns or bytes of each.
const SPARED_ROWS_MIN: f64 = 100.0;
const SPARED_COLUMNS_MIN: usize = 3;
const SPARED_BYTES_MIN: i32 = 128;
/// The rows that pass are fetched twice, so they must be at most this share.
const PREVIEWED_SHARE_MAX: f64 = 0.3;
/// Fewer rows than this are not counted by their positions, so that repeated lookups can share their requests.
const COUNTED_ROWS_MIN: f64 = 32.0;
/// A counted row that is passed on without values.
const COUNTED_ROW_COST: f64 = 0.005;
/// A top-N scan also tries a bitmap if it expects to discard this many rows.
const DISCARDED_ROWS: f64 = 100.0;

pub struct Scan<'a> {
    pub prices: &'a Prices<'a>,
    /// These are repeatable, and belong to the relation.
    pub conditions: &'a [Tree<'a>],
    pub order: &'a [SortKey],
    pub is_joined: bool,
}

/// A way to read the cold rows through indexes.
pub struct Seek {
    pub plan: SeekPlan,
    /// The cost of the rows that the query is expected to need.
    pub cost: f64,
    /// The scan can stop when the query has enough rows.
    pub is_top_n: bool,
    /// The engine has recently declined a request, so a query will probably have to help.
    pub lacks_files: bool,
    /// The number of rows that are expected to be fetched.
    fetched: f64,
    /// The share of them that become tuples.
    kept: f64,
}

/// Returns the plan for a scan that names one row by the key of an index.
pub fn of_lookup(lake: &Lake, index: pg_sys::Oid) -> Option<SeekPlan> {
    gucs::indexes::serve_scans().then(|| Indexes::of(lake))??.find(index, 0)?;
    Some(plan_for_ranges((index.to_u32(), 0)))
}

/// The limits suit a small table whose pages are cached.
fn plan_for_ranges((index, variant): (u32, u8)) -> SeekPlan {
    let (first_rows, rows_max) = (FIRST_ROWS[0] as u32, (QUERY_COST / CACHED_ROW_COST) as u32);
    let [discards_rows, previews_rows, counts_rows] = [false; 3];
    SeekPlan {
        index,
        variant,
        first_rows,
        rows_max,
        bitmap: None,
        reads_ranges: true,
        discards_rows,
        previews_rows,
        counts_rows,
    }
}

/// A cheap test of whether an index could serve a range table entry of a query that has not been planned.
pub fn may_fit(lake: &Lake, statement: Tree<pg_sys::Query>, query: Tree<pg_sys::Query>, relid: i32) -> bool {
    let Some(indexes) = Indexes::of(lake).filter(|indexes| !indexes.all.is_empty()) else { return false };
    let has_first_column = |tree: Option<Tree>| {
        tree.walk(|found, depth| match found.downcast::<pg_sys::Var>() {
            Some(var) if (var.varno(), var.varlevelsup()) == (relid, depth) && indexes.begin_with(var.varattno()) => {
                Step::Found
            }
            _ => Step::Into,
        })
    };
    let is_restricted = |it: Tree<pg_sys::Query>| it.limit_count().is_some() || it.where_clause().is_some();
    let may_be_min_or_max = query.has_aggs() && query.group_clause().is_empty();
    let is_top_n = query.limit_count().is_some() && !query.sort_clause().is_empty() && !query.has_aggs();
    // The conditions on a view are those of another query.
    let may_be_restricted_outside = statement != query && is_restricted(statement);
    has_first_column(query.jointree().root())
        || has_first_column(query.entry(relid).security_quals().node())
        || ((is_top_n || may_be_min_or_max || may_be_restricted_outside)
            && has_first_column(query.target_list().node()))
}

impl<'a> Scan<'a> {
    /// Returns the cheapest use of indexes, if that is cheaper than a query.
    pub fn choose(&self) -> Option<Seek> {
        gucs::indexes::serve_scans().then_some(())?;
        let indexes = ranges::usable_indexes(self.prices, &[]).into_iter().filter(|(index, _)| !index.is_gin());
        let by_cost = |a: &Seek, b: &Seek| a.cost.total_cmp(&b.cost).then(b.is_top_n.cmp(&a.is_top_n));
        let single = indexes.filter_map(|(index, info)| self.of_ranges(index, info)).min_by(by_cost);
        let may_gain =
            single.as_ref().is_none_or(|it| it.cost > 3.0 * SEEK_COST) && self.order.iter().all(SortKey::is_column);
        let bitmap = may_gain.then(|| bitmaps::choose(self.prices, self.conditions, self.conditions.len())).flatten();
        let combined = bitmap.as_ref().filter(|it| !it.is_one_search()).map(|it| self.of_bitmap(it));
        let mut best = single.into_iter().chain(combined).min_by(by_cost)?;
        if !(is_forced() || best.cost < QUERY_COST || best.cost < self.query_cost()) {
            self.continues_purge(&best.plan).then_some(())?;
            best.fetched = best.fetched.min(FIRST_ROWS[0]);
        }
        self.set_limits(&mut best, bitmap);
        Some(best)
    }

    /// Whether a DELETE probably follows others that have removed most of its range, whose rows the statistics still count.
    fn continues_purge(&self, plan: &SeekPlan) -> bool {
        self.prices.root.query().command_type() == pg_sys::CmdType::CMD_DELETE
            && !self.is_repeated()
            && plan.bitmap.is_none()
            && deleted_edges::are_watched((plan.index, plan.variant))
    }

    /// Decides after how many rows the scan changes its mind.
    fn set_limits(&self, seek: &mut Seek, bitmap: Option<bitmaps::Candidate>) {
        let (prices, [least, most]) = (self.prices, FIRST_ROWS);
        // The query of a nested loop has many keys, and therefore prunes little by them.
        let fixed = self.fixed_conditions();
        let query = prices.query(&fixed, if seek.is_top_n && self.follows_files() { self.matches().1 } else { 1.0 });
        let (span, wanted) = (prices.span(&fixed), self.wanted_rows());
        // A scan that changes over once the index has cost as much as a query takes at most twice the best time.
        let mut rows_max = ROWS_MAX_MIN;
        while prices.fetch(rows_max, span)
            - rows_max * prices.received_row() * if seek.is_top_n { UNPARSED_SAVING } else { 1.0 }
            < query
        {
            rows_max *= 1.25;
        }
        let (plan, at_least_expected) = (&mut seek.plan, rows_max.max(ESTIMATE_MARGIN * seek.fetched));
        plan.first_rows =
            if seek.is_top_n { seek.fetched.ceil().min(most) } else { (2.0 * seek.fetched).clamp(least, most) } as u32;
        plan.discards_rows = seek.kept < 0.5;
        plan.rows_max = if is_forced() { u32::MAX } else { at_least_expected as u32 };
        match &mut plan.bitmap {
            Some((_, limit)) => *limit = if seek.is_top_n || is_forced() { u32::MAX } else { rows_max as u32 },
            // The newest rows with a word are found by their time if it is common. If it is rare after all, that would read
            // the whole table.
            None if seek.is_top_n && wanted.is_some_and(|wanted| seek.fetched > wanted + DISCARDED_ROWS) => {
                plan.bitmap = bitmap.filter(|it| it.is_guess).map(|it| (it.plan, seek.fetched as u32));
            }
            None => {}
        }
    }

    /// Returns the conditions that are the same for all outer rows.
    pub fn fixed_conditions(&self) -> Vec<Tree<'a>> {
        let is_fixed = |condition: &Tree| {
            // SAFETY: both nodes are valid, and are only read.
            let is_join =
                self.is_joined && unsafe { pg_sys::NumRelids(self.prices.root.as_ptr(), condition.as_ptr()) } > 1;
            !is_join && (self.prices.root.query_level() == 1 || !expressions::comes_from_nodes(*condition))
        };
        self.conditions.iter().copied().filter(is_fixed).collect()
    }

    /// Returns the number of cold rows that match, and the fraction of them that the query needs.
    pub fn matches(&self) -> (f64, f64) {
        let rows = (self.prices.cold_rows * self.prices.share(self.conditions)).max(1.0);
        (rows, self.wanted_rows().map_or(1.0, |wanted| (wanted / rows).min(1.0)))
    }

    /// Returns the cost of getting the rows that are needed from a query.
    pub fn query_cost(&self) -> f64 {
        let prices = self.prices;
        let (rows, fraction) = self.matches();
        let read = if self.follows_files() { fraction } else { 1.0 };
        let sorting = if self.order.is_empty() { 0.0 } else { rows * read * ENGINE_ROW_COST };
        // A sorted scan asks again for each larger batch of rows.
        let queries = if self.order.is_empty() || self.wanted_rows().is_some() { 1.0 } else { 2.0 };
        queries * prices.query(self.conditions, read) + sorting + rows * fraction * prices.received_row()
    }

    /// Whether the first rows of the scan are in few files.
    fn follows_files(&self) -> bool {
        self.order.first().is_none_or(|key| self.prices.is_clustered(key.attribute))
    }

    pub fn is_repeated(&self) -> bool {
        self.is_joined || self.conditions.iter().any(|it| expressions::comes_from_nodes(*it))
    }

    /// Returns the number of rows after which the query will probably stop this scan.
    fn wanted_rows(&self) -> Option<f64> {
        let (root, query) = (self.prices.root, self.prices.root.query());
        // Nothing tells how many rows a keyset from another relation skips. Equalities are not in this list.
        let is_filtered_by_join = self.prices.rel.joininfo().iter().any(|it| it.is_pushed_down());
        let needs_all = self.is_joined
            || is_filtered_by_join
            || (summarizes(query)
                && !early_stop::has_streaming_window(root)
                && !early_stop::has_streaming_groups(root))
            || (self.order.is_empty() && !root.query_pathkeys().is_empty());
        match root.limit_tuples() {
            _ if self.is_joined && self.is_test_of_existence() => Some(1.0),
            _ if needs_all => None,
            known @ 0.0.. => Some(known.max(1.0)),
            _ if query.limit_count().is_some() && (!query.has_window_funcs() || root.tuple_fraction() < 1.0) => {
                Some(UNKNOWN_LIMIT)
            }
            _ if early_stop::is_sorted_cursor(root) => Some(early_stop::CURSOR_ROWS),
            _ => Some(root.tuple_fraction()).filter(|rows| *rows >= 1.0),
        }
    }

    fn of_ranges(&self, index: &ColdIndex, info: Tree<'a, pg_sys::IndexOptInfo>) -> Option<Seek> {
        let prices = self.prices;
        let ranges = Ranges::new(prices, (index, info), self.conditions);
        let direction = ranges.search.direction(&index.parts, self.order);
        (direction.is_some() || self.order.iter().all(SortKey::is_column)).then_some(())?;
        let wanted = direction.and(self.wanted_rows());
        let others = Vec::from_iter(self.conditions.iter().copied().filter(|it| !ranges.applies(*it)));
        if ranges.is_unbounded() {
            // Nothing tells how many rows a keyset from subqueries skips if the index cannot apply it.
            let has_keyset = others.iter().any(|it| expressions::comes_from_nodes(*it));
            (wanted.is_some() && !self.order.is_empty() && !has_keyset).then_some(())?;
        }
        let in_ranges = ranges.rows(!self.order.is_empty()) * self.skew(index, &ranges);
        // An index that is used has to be built and kept up to date, which most of a small table is not worth.
        (wanted.is_some() || ranges.names_rows() || in_ranges < prices.cold_rows / 2.0 || is_forced()).then_some(())?;
        let fetched = wanted.map_or(in_ranges, |wanted| {
            (wanted / prices.share(&others) + in_ranges * self.skipped_share(&others)).min(in_ranges)
        });

        let skipped = fetched * wanted.map_or(0.0, |wanted| self.skipped_rows() / wanted).min(1.0);
        let fetched = fetched - skipped;
        let (kept, is_in_entries) = (prices.share(&others), index.has_values() && prices.reads_only(info.attributes()));
        let fetch = |rows: f64| {
            let passed = if self.follows_files() { fetched / in_ranges } else { 1.0 };
            prices.fetch(rows, prices.span(&ranges.search.conditions) * passed)
        };
        let testing = (fetched + skipped) * prices.test(self.conditions);
        let counts_rows = wanted.is_none() && fetched >= COUNTED_ROWS_MIN && self.only_counts(index, &ranges);
        let previews_rows = !is_in_entries && self.gains_from_previews(fetched, kept);
        let fetching = if counts_rows {
            let has_lists = ranges.search.listed.len() == index.parts.len();
            fetched * (COUNTED_ROW_COST + if has_lists { POSTING_COST } else { ENTRY_COST })
        } else if previews_rows {
            SEEK_COST + fetched * SKIPPED_ROW_COST + testing + fetch(fetched * kept)
        } else {
            let rows =
                if is_in_entries { fetched * (CACHED_ROW_COST / 2.0 + prices.received_row()) } else { fetch(fetched) };
            rows + testing - self.unparsed(fetched, kept)
        };
        let opening = if self.is_repeated() { BATCHED_KEY_COST } else { SEEK_COST };
        Some(Seek {
            plan: SeekPlan { previews_rows, counts_rows, ..plan_for_ranges((index.oid.to_u32(), index.variant)) },
            cost: opening + fetching + skipped * SKIPPED_ROW_COST,
            kept,
            is_top_n: wanted.is_some(),
            lacks_files: index.was_declined_recently(),
            // A top-N scan that expects fewer rows than it wants should still get them with one request.
            fetched: fetched.max(wanted.map_or(1.0, |wanted| wanted - self.skipped_rows())),
        })
    }

    /// Whether the plan needs no value of the rows, and the ranges of an index stand for all conditions.
    fn only_counts(&self, index: &ColdIndex, ranges: &Ranges<'a>) -> bool {
        let rel = self.prices.rel;
        !self.is_joined
            && self.order.is_empty()
            && rel.reltarget().exprs().is_empty()
            && rel.baserestrictinfo().len() == self.conditions.len()
            && index.computed.is_none()
            && ranges.search.replaces(&index.parts, self.conditions)
    }

    /// Whether the scan should first fetch only the columns of its conditions, which keep a share of the rows.
    fn gains_from_previews(&self, fetched: f64, kept: f64) -> bool {
        let (root, rel, relid) = (self.prices.root, self.prices.rel, self.prices.relid());
        if self.is_joined || kept > PREVIEWED_SHARE_MAX || fetched * (1.0 - kept) < SPARED_ROWS_MIN {
            return false;
        }
        // Previews are tested in batches, so a condition must not fail for a row that a LIMIT would not have reached.
        if root.levels().any(|level| level.tuple_fraction() > 0.0)
            && self.conditions.iter().any(|it| it.leaks_columns())
        {
            return false;
        }
        let tested = comparisons::attributes(rel.builder().list(self.conditions.iter().copied()), relid);
        let mut spared = comparisons::attributes(rel.reltarget().exprs(), relid);
        spared.retain(|it| !tested.contains(it) && self.order.iter().all(|key| key.attribute != *it));
        // Parsing would take most of a preview's time.
        let is_plain = |attribute: &i16| {
            self.prices.indexes.as_ref().and_then(|all| all.column(*attribute)).is_some_and(|it| !it.is_parsed())
        };
        // Zero stands for the whole row, and a statement that needs the `ctid` fetches whole rows again.
        let is_wide = |first: &i16| {
            spared.len() >= SPARED_COLUMNS_MIN || *first == 0 || rel.reltarget().width() >= SPARED_BYTES_MIN
        };
        tested.iter().all(is_plain) && spared.first().is_some_and(|first| *first >= 0 && is_wide(first))
    }

    /// Returns the number of rows that an OFFSET will discard, if the scan can leave out most of their columns.
    fn skipped_rows(&self) -> f64 {
        let root = self.prices.root;
        let is_column = |entry: Tree<pg_sys::TargetEntry>| entry.expr().is::<pg_sys::Var>();
        let is_below_limit = !self.order.is_empty()
            && self.order.len() == root.query_pathkeys().len()
            && root.all_baserels().len() == 1
            && root.row_marks().is_empty()
            && root.limit_tuples() > 0.0
            && root.query().target_list().iter().all(is_column);
        let offset = root.query().limit_offset().filter(|_| is_below_limit).map(|it| root.estimate_value(it));
        let rows = offset.and_then(|it| it.downcast::<pg_sys::Const>()?.datum()).map_or(0, |it| it.value() as i64);
        if rows < SKIPPED_ROWS_MIN.into() { 0.0 } else { rows as f64 }
    }

    /// Whether the relation alone is the inner side of a semi-join or an anti-join, which needs one row for each key.
    fn is_test_of_existence(&self) -> bool {
        let named = self.prices.rel.top_parent().unwrap_or(self.prices.rel);
        self.prices.root.join_info_list().iter().any(|join| {
            [pg_sys::JoinType::JOIN_SEMI, pg_sys::JoinType::JOIN_ANTI].contains(&join.jointype())
                && join.syn_righthand().equals(named.relids())
        })
    }

    /// Returns the share of the rows that a top-N scan passes before the first one can satisfy these conditions. Keys rise with the
    /// time, so `WHERE time < x ORDER BY id DESC` begins with all rows after `x`.
    fn skipped_share(&self, conditions: &[Tree<'a>]) -> f64 {
        let prices = self.prices;
        let Some(key) = self.order.first().filter(|key| prices.is_clustered(key.attribute)) else { return 0.0 };
        let wanted = if key.is_descending {
            [pg_sys::F_SCALARLTSEL, pg_sys::F_SCALARLESEL]
        } else {
            [pg_sys::F_SCALARGTSEL, pg_sys::F_SCALARGESEL]
        };
        let is_start = |condition: &Tree| {
            comparisons::equality(*condition, prices.relid()).is_some_and(|it| {
                prices.is_clustered(it.attribute)
                    && wanted.contains(&functions::restriction_estimator(it.operator).to_u32())
            })
        };
        1.0 - prices.share(&Vec::from_iter(conditions.iter().copied().filter(is_start)))
    }

    /// Returns by how much more than PostgreSQL's estimate a key of a join is expected to find in an index.
    fn skew(&self, index: &ColdIndex, ranges: &Ranges) -> f64 {
        let Some(first) = ranges.search.conditions.first().filter(|_| self.is_joined && !ranges.names_rows()) else {
            return 1.0;
        };
        let (is_fixed, average) = (self.fixed_conditions().contains(first), self.prices.share(&[*first]));
        if is_fixed || average == 0.0 {
            1.0
        } else {
            self.prices.share_of_key(index.parts[0].attribute, average) / average
        }
    }

    /// Returns what it saves that a row which a condition or the LIMIT discards is not converted in full.
    fn unparsed(&self, fetched: f64, kept: f64) -> f64 {
        let stored = self.wanted_rows().unwrap_or(fetched).min(fetched * kept);
        (fetched - stored) * UNPARSED_SAVING * self.prices.received_row()
    }

    fn of_bitmap(&self, bitmap: &bitmaps::Candidate) -> Seek {
        let prices = self.prices;
        let wanted = self.wanted_rows().filter(|_| self.order.is_empty());
        let fraction = if wanted.is_some() { self.matches().1 } else { 1.0 };
        let fetched = bitmap.share * prices.cold_rows * fraction;
        let rechecked = Vec::from_iter(self.conditions.iter().copied().filter(|it| !bitmap.conditions.contains(it)));
        let mut fetching = prices.fetch(fetched, prices.span(&bitmap.conditions) * fraction)
            + fetched * prices.test(&rechecked)
            - self.unparsed(fetched, prices.share(&rechecked));
        if bitmap.is_guess {
            fetching = GUESS_WEIGHT * fetching.min(self.query_cost());
        }
        let plan = plan_for_ranges(bitmap.plan.first_index());
        Seek {
            plan: SeekPlan { bitmap: Some((bitmap.plan.clone(), 0)), reads_ranges: false, ..plan },
            cost: bitmap.cost + SEEK_COST + fetching,
            is_top_n: wanted.is_some(),
            kept: prices.share(&rechecked),
            lacks_files: bitmap.lacks_files,
            fetched: fetched.max(wanted.unwrap_or(1.0)),
        }
    }
}

pub fn is_forced() -> bool {
    gucs::indexes::forced_plan() == ForcedPlan::Index
}
