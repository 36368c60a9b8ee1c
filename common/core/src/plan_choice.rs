//! Chooses between the plan that a statement has without pushdown, and pushdown. Costs are in the units of PostgreSQL's
//! planner. The extension estimates them in `table/plan/paths/`.

/// The fixed cost of a query in the engine, which covers the catalog lookup, manifests and Parquet footers.
pub const QUERY_COST: f64 = 1_000.0;
/// The cost of planning a statement a second time.
const PLANNING_COST: f64 = 100.0;
/// A plan that may do without the engine is kept up to this cost, even if the engine would be faster.
const INDEPENDENT_PLAN_COST: f64 = 5.0 * QUERY_COST;

/// PostgreSQL aggregates fewer hot rows in less time than the engine takes to prepare for them. More would have to wait in a
/// temporary file of the engine, whereas PostgreSQL's parallel workers need none.
pub const SENT_HOT_ROWS: std::ops::Range<f64> = 10_000.0..5_000_000.0;
/// What sending a hot row saves.
const SENT_ROW_GAIN: f64 = 0.03;
/// If that is less than this part of the cost of the cold rows, PostgreSQL may as well aggregate while the engine works.
const SENDING_GAIN_MIN: f64 = 0.05;

/// What the comparison needs to know about one scan of a real table.
#[derive(Clone, Copy)]
pub struct PlannedScan {
    /// The OID of the table as the statement names it.
    pub table: u32,
    /// The scan is the only relation of its query, and stops early.
    pub is_top_n: bool,
    /// It is a top-N scan that begins with hot rows, and an index returns exactly its rows.
    pub is_exact_top_n: bool,
    pub scans_lake: bool,
    pub has_index: bool,
    /// The scan may need only hot rows, whereas pushdown might ask the engine.
    pub saves_request: bool,
    pub pushdown: PushdownCost,
}

/// What a scan's table would cost if its statement were pushed down.
#[derive(Clone, Copy, Default)]
pub struct PushdownCost {
    /// The cost of the cold rows if they are needed, without that of starting the statement's query.
    pub cold: Option<f64>,
    /// The address of the scan's query level, and the cost of all heap rows that this level reads.
    pub level: (usize, f64),
    /// The cost of the cold rows that would no longer reach PostgreSQL, even if no other table were pushed down.
    pub saved_transfer: f64,
    /// The heap rows of the scan's table that pass its conditions, with those of other partitions.
    pub hot_rows: f64,
}

impl PushdownCost {
    /// Returns the cost of a statement from those of its scans.
    fn total<'a>(scans: impl Iterator<Item = &'a Self>) -> f64 {
        let (mut total, mut levels, mut needs_engine) = (0.0, Vec::new(), false);
        for Self { cold, level: (level, heaps), .. } in scans {
            needs_engine |= cold.is_some();
            total += cold.unwrap_or(0.0) + if levels.contains(level) { 0.0 } else { *heaps };
            levels.push(*level);
        }
        total + if needs_engine { QUERY_COST } else { 0.0 }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The statement keeps its plan.
    Short,
    /// The statement is planned again with pushdown, but the tables with these OIDs keep their indexes.
    PushDown { except: Vec<u32> },
}

/// Estimates what a statement with these scans costs if it is pushed down.
pub fn pushdown_cost(scans: &[PlannedScan]) -> f64 {
    PushdownCost::total(scans.iter().map(|scan| &scan.pushdown))
}

/// Whether the engine should aggregate the hot rows of a statement too. It takes a fraction of PostgreSQL's time for each.
pub fn has_many_hot_rows(scans: &[PlannedScan]) -> bool {
    let rows = scans.iter().map(|scan| scan.pushdown.hot_rows).fold(0.0, f64::max);
    let cold: f64 = scans.iter().filter_map(|scan| scan.pushdown.cold).sum();
    SENT_HOT_ROWS.contains(&rows) && rows * SENT_ROW_GAIN >= cold * SENDING_GAIN_MIN
}

/// Compares a plan that has these scans and this total cost with pushdown.
pub fn judge(scans: &[PlannedScan], cost: f64) -> Verdict {
    let scanned = || scans.iter().filter(|scan| scan.scans_lake);
    let indexed = || scans.iter().filter(|scan| scan.has_index && !scan.scans_lake);
    let mut alternative = PLANNING_COST + pushdown_cost(scans);
    if scanned().next().is_none() && (scans.is_empty() || scans.iter().any(|scan| scan.saves_request)) {
        alternative = alternative.max(INDEPENDENT_PLAN_COST);
    }
    // A top-N scan has been compared with a query already. The cost of its plan is no guide if the LIMIT is a parameter.
    let has_only_top_n =
        scans.iter().any(|scan| scan.is_top_n) && scans.iter().all(|scan| scan.is_top_n != scan.scans_lake);
    // Without an index, this plan can only run the same queries as pushdown, and return more rows from them.
    let has_advantage = scanned().next().is_none() || indexed().next().is_some();
    // The tables that are scanned can still be pushed down by themselves.
    let gain_of_scans: f64 = scanned().map(|scan| scan.pushdown.saved_transfer).sum();
    let is_cheaper = has_advantage && (cost - gain_of_scans < alternative || has_only_top_n);
    if !is_cheaper {
        Verdict::PushDown { except: Vec::new() }
    } else if gain_of_scans < QUERY_COST / 2.0 {
        Verdict::Short
    } else {
        Verdict::PushDown { except: indexed().map(|scan| scan.table).collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PUSH_DOWN_ALL: Verdict = Verdict::PushDown { except: Vec::new() };
    const INDEX_SCAN: PlannedScan = PlannedScan {
        table: 1,
        is_top_n: false,
        is_exact_top_n: false,
        scans_lake: false,
        has_index: true,
        saves_request: false,
        pushdown: PushdownCost { cold: Some(0.0), level: (1, 0.0), saved_transfer: 0.0, hot_rows: 0.0 },
    };

    fn lake_scan(saved_transfer: f64) -> PlannedScan {
        let pushdown = PushdownCost { saved_transfer, ..INDEX_SCAN.pushdown };
        PlannedScan { table: 2, scans_lake: true, has_index: false, pushdown, ..INDEX_SCAN }
    }

    #[test]
    fn a_statement_pays_once_for_starting_its_query() {
        let costs = [Some(10.0), Some(20.0), None].map(|cold| PushdownCost { cold, ..PushdownCost::default() });
        assert_eq!(PushdownCost::total(costs.iter()), QUERY_COST + 30.0);
    }

    #[test]
    fn heap_rows_count_once_for_each_query_level_and_start_no_query() {
        let costs = [(1, 10.0), (2, 5.0), (1, 10.0)].map(|level| PushdownCost { level, ..PushdownCost::default() });
        assert_eq!(PushdownCost::total(costs.iter()), 15.0);
    }

    #[test]
    fn an_index_scan_is_kept_while_it_costs_less_than_planning_and_running_a_query() {
        assert_eq!(judge(&[INDEX_SCAN], PLANNING_COST + QUERY_COST - 1.0), Verdict::Short);
        assert_eq!(judge(&[INDEX_SCAN], PLANNING_COST + QUERY_COST), PUSH_DOWN_ALL);
    }

    #[test]
    fn a_plan_that_may_avoid_the_engine_is_kept_at_a_higher_cost() {
        for scans in [&[][..], &[PlannedScan { saves_request: true, ..INDEX_SCAN }]] {
            assert_eq!(judge(scans, INDEPENDENT_PLAN_COST - 1.0), Verdict::Short);
            assert_eq!(judge(scans, INDEPENDENT_PLAN_COST), PUSH_DOWN_ALL);
        }
    }

    #[test]
    fn hot_rows_are_sent_if_they_are_a_fair_part_of_the_work_and_fit_in_little_space() {
        let is_sent = |(hot_rows, cold)| {
            let pushdown = PushdownCost { hot_rows, cold: Some(cold), ..PushdownCost::default() };
            has_many_hot_rows(&[PlannedScan { pushdown, ..lake_scan(0.0) }])
        };
        assert_eq!([(1e3, 0.0), (1e5, 1e4), (1e5, 1e7), (1e8, 1e4)].map(is_sent), [false, true, false, false]);
    }

    #[test]
    fn a_saved_request_is_worth_nothing_if_another_scan_reads_the_lake() {
        let scans = [PlannedScan { saves_request: true, ..INDEX_SCAN }, lake_scan(0.0)];
        assert_eq!(judge(&scans, INDEPENDENT_PLAN_COST - 1.0), PUSH_DOWN_ALL);
    }

    #[test]
    fn a_plan_that_only_scans_the_lake_is_pushed_down_however_cheap_it_is() {
        assert_eq!(judge(&[lake_scan(0.0)], 0.0), PUSH_DOWN_ALL);
    }

    #[test]
    fn a_top_n_scan_is_kept_at_any_cost_unless_the_plan_has_another_index_scan() {
        let top_n = PlannedScan { is_top_n: true, ..INDEX_SCAN };
        assert_eq!(judge(&[top_n], 1e9), Verdict::Short);
        assert_eq!(judge(&[top_n, INDEX_SCAN], 1e9), PUSH_DOWN_ALL);
    }

    #[test]
    fn a_small_scan_of_the_lake_stays_beside_an_index_scan() {
        assert_eq!(judge(&[INDEX_SCAN, lake_scan(10.0)], QUERY_COST), Verdict::Short);
    }

    #[test]
    fn a_large_scan_of_the_lake_is_pushed_down_without_the_indexed_table() {
        let verdict = judge(&[INDEX_SCAN, lake_scan(1e6)], QUERY_COST + 1e6);
        assert_eq!(verdict, Verdict::PushDown { except: vec![INDEX_SCAN.table] });
    }
}
