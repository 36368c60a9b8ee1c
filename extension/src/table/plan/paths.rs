//! Plans the scan of a real table that has not been replaced with a subquery, such as the target of an UPDATE.
//!
//! PostgreSQL's indexes cover only the heap part. If the planner could keep its own index scan,
//! `DELETE FROM events WHERE id = 7` would silently do nothing once that row had moved to the lake. [`replace`]
//! therefore takes PostgreSQL's paths away, and adds a custom path for each of them. It reads the heap part in the same
//! way, reads the cold rows too, and has the cost of both. When the planner has chosen one, [`plan`] turns it into the
//! custom scan `Iceberg Table`.

mod bitmaps;
pub mod blocks;
mod costs;
pub mod early_stop;
pub mod local_conditions;
pub mod partitions;
mod prices;
mod pushdown_cost;
mod ranges;
pub mod seeks;
pub mod short_plan;
pub mod sizes;
pub mod statistics;
mod subqueries;
pub mod union_recheck;

use coldfront_core::plan_choice::{PlannedScan, PushdownCost};
use pgrx::{
    pg_guard,
    pg_sys::{self, NodeTag as Tag, PlannerInfo, RelOptInfo},
};

use super::hot_paths;
use crate::{
    catalog::real_tables,
    deparse::table_rows,
    pg::{
        executor::Methods,
        expressions::comes_from_nodes,
        handles::{OpenRel, Rel},
        node,
        tree::{List, Set, Tree, or_null},
    },
    scan::comparisons,
    table::{
        lake::Lake,
        scan::{cold_bounds::ColdBounds, custom_scan, lookups, sort_keys::SortKey},
        system_columns::xmin,
    },
};
use costs::{Costs, FEW_ROWS, Need, Verdict};
use early_stop::TOP_N_ROWS_MAX;
use prices::Prices;

/// The cost of sorting a row of the heap part below a LIMIT.
const SORT_COST: f64 = 0.03;
/// The cost of passing on a row of the heap part, which PostgreSQL's own scan of a hot tier would save.
const HOT_ROW_COST: f64 = 0.01;

/// The first batch of a sorted cursor covers the usual sizes of a FETCH, because each batch reads the table again.
const CURSOR_BATCH: f64 = 2_000.0;

/// What a path tells its plan.
#[derive(Clone, Copy, Default)]
struct Notes<'a> {
    /// This is missing for a scan of hot rows only.
    need: Option<i32>,
    sorts_heap_part: bool,
    /// The cost and the rows of the heap part alone.
    heap_part: (f64, f64),
    /// The lowest such cost among all paths of the relation that have no parameters.
    cheapest_heap_part: f64,
    /// The prices with which the path was estimated, if it needed any.
    prices: Option<&'a Prices<'a>>,
}

impl<'a> Notes<'a> {
    fn pack(
        need: Need,
        sorts_heap_part: bool,
        (cost, rows): (f64, f64),
        cheapest: f64,
        prices: Option<&Prices>,
    ) -> *mut pg_sys::List {
        // Unlike a plan, a path never leaves the planner's memory, so it can hold an address.
        let address = prices.map_or(0, |prices| std::ptr::from_ref(prices) as u64);
        let (high, low) = ((address >> 32) as i32, address as i32);
        node::int_list([need as i32, sorts_heap_part.into(), cost as i32, rows as i32, cheapest as i32, high, low])
    }

    /// Returns `None` for a path of any other kind.
    fn of(path: Tree<'a, pg_sys::Path>) -> Option<Self> {
        if let Some(projection) = path.downcast::<pg_sys::ProjectionPath>() {
            return Self::of(projection.subpath());
        }
        let custom = path.downcast::<pg_sys::CustomPath>()?;
        std::ptr::eq(custom.methods(), &raw const PATH_METHODS.0).then_some(())?;
        // SAFETY: the methods identify the path as ours, so its list is NIL or comes from `pack`.
        let [need, sorts, cost, rows, cheapest, high, low] =
            unsafe { List::<i32>::new((*custom.as_ptr()).custom_private) }.exactly()?;
        let address = u64::from(high as u32) << 32 | u64::from(low as u32);
        // SAFETY: the address is zero or that of prices, which last as long as the path.
        let prices = unsafe { (address as *const Prices).as_ref() };
        Some(Self {
            need: Some(need),
            sorts_heap_part: sorts == 1,
            heap_part: (cost.into(), rows.into()),
            cheapest_heap_part: cheapest.into(),
            prices,
        })
    }

    fn needs(&self, need: Need) -> bool {
        self.need == Some(need as i32)
    }
}

/// Runs `f` if a relation is a real table. The planner has locked it.
fn with_real_table(relation: pg_sys::Oid, f: impl FnOnce(Rel<'_>)) {
    let table = OpenRel::table(relation, pg_sys::NoLock);
    if real_tables::is_real(table.get()) {
        f(table.get());
    }
}

/// Gives a relation other paths, and returns those that it had.
fn swap_paths<'a>(rel: Tree<'a, RelOptInfo>, paths: List<'a, pg_sys::Path>) -> Vec<Tree<'a, pg_sys::Path>> {
    let former = rel.pathlist().to_vec();
    rel.set_pathlist(paths);
    former
}

/// # Safety
/// PostgreSQL has just built the relation's own paths, and nothing else refers to them yet.
#[pg_guard]
pub unsafe extern "C-unwind" fn replace(
    root: Tree<PlannerInfo>,
    rel: Tree<RelOptInfo>,
    entry: Tree<pg_sys::RangeTblEntry>,
) {
    if rel.is_dummy() {
        return;
    }
    with_real_table(entry.relid(), |table| {
        let lake = Lake::of(table).ok().flatten();
        if lake.as_ref().is_some_and(|lake| lake.is_empty_tier()) {
            return rel.mark_dummy();
        }
        if !table_rows::has_only_hot_rows(entry) {
            // SAFETY: a relation needs no partial path.
            unsafe {
                ((*rel.as_ptr()).partial_pathlist, (*rel.as_ptr()).consider_parallel) = (std::ptr::null_mut(), false)
            };
        }
        let restrictions = rel.baserestrictinfo();
        let (mut paths, rows_at_first) = (swap_paths(rel, List::EMPTY), rel.rows());
        if restrictions.iter().any(|info| info.clause().is::<pg_sys::CurrentOfExpr>()) {
            swap_paths(rel, rel.builder().list(paths.into_iter().filter(|path| path.pathtype() == Tag::T_TidScan)));
            return;
        }
        if table_rows::has_only_hot_rows(entry) {
            // SAFETY: each path has been taken from the relation, and is not used again.
            return paths.into_iter().for_each(|path| unsafe { add_hot_path(rel, path) });
        }
        blocks::refuse(root, rel, entry);
        let conditions = repeatable(rel, restrictions);
        if entry.tablesample().is_some() {
            // PostgreSQL has applied the fraction to the rows of both parts, and has only its sample scan to offer.
            let costs = Costs::new(root, rel, lake.as_deref(), &conditions);
            for own in paths.into_iter().filter(|own| own.pathtype() == Tag::T_SampleScan) {
                // SAFETY: the path has been taken from the relation, and is not used again.
                unsafe { add_paths(rel, table, (&costs, &conditions, &[]), false, own, own.total_cost()) };
            }
            return;
        }
        let is_lookup = lookups::find(table, rel.relid(), &conditions).is_some();
        // A lookup in a hot tier has one plan, whatever the bounds say.
        let bounded = lake.as_deref().filter(|lake| !(is_lookup && lake.keeps_hot_rows));
        let costs = Costs::new(root, rel, bounded, &conditions);
        let wanted = if early_stop::is_expected(root) { costs.useful_order(root.query_pathkeys()) } else { Vec::new() };
        match lake.as_deref() {
            Some(lake) if costs.verdict == Verdict::Excluded => sizes::remove_cold_rows(root, rel, lake, &paths),
            // A lookup and a top-N query on hot rows are too short for a second estimate, and would not gain from it.
            Some(lake) if !is_lookup && !costs.begins_with_hot_rows(&wanted) => {
                sizes::estimate_each_tier(root, rel, lake)
            }
            _ => {}
        }
        if rel.rows() > rows_at_first && !rel.ppilist().is_empty() {
            add_inner_paths(root, rel, &mut paths);
        }
        let unparameterized = paths.iter().filter(|own| own.param_info().is_none());
        let cheapest = unparameterized.map(|own| costs.heap_weight(*own, &wanted) * own.total_cost()).reduce(f64::min);
        for own in paths {
            // SAFETY: the path has been taken from the relation, and is not used again.
            unsafe { add_paths(rel, table, (&costs, &conditions, &wanted), is_lookup, own, cheapest.unwrap_or(0.0)) };
        }
    });
}

/// Adds the paths for the inner side of a nested loop that PostgreSQL has discarded. If a past period leaves no hot row, a key
/// from a join seemed to gain nothing, but it does for the cold rows.
fn add_inner_paths<'a>(root: Tree<PlannerInfo>, rel: Tree<'a, RelOptInfo>, paths: &mut Vec<Tree<'a, pg_sys::Path>>) {
    let mut missing = rel.ppilist().to_vec();
    missing.retain(|parameters| paths.iter().all(|path| path.param_info() != Some(*parameters)));
    if !missing.is_empty() {
        assert!(rel.pathlist().is_empty(), "the paths have been taken from the relation");
        // SAFETY: the nodes are valid, and the relation has no earlier path that a new one could free.
        unsafe { pg_sys::create_index_paths(root.as_ptr(), rel.as_ptr()) };
        let made = swap_paths(rel, List::EMPTY);
        paths.extend(made.into_iter().filter(|path| path.param_info().is_some_and(|it| missing.contains(&it))));
    }
}

/// Returns the conditions that may be evaluated before those of row security, and in the engine.
fn repeatable<'a>(
    rel: Tree<'a, RelOptInfo>,
    conditions: impl IntoIterator<Item = Tree<'a, pg_sys::RestrictInfo>>,
) -> Vec<Tree<'a>> {
    let is_safe = |info: &Tree<pg_sys::RestrictInfo>| {
        // SAFETY: both nodes are valid, and are only read.
        !info.pseudoconstant() && unsafe { pg_sys::restriction_is_securely_promotable(info.as_ptr(), rel.as_ptr()) }
    };
    let clauses = conditions.into_iter().filter(is_safe).map(|info| info.clause());
    clauses.filter(|clause| comparisons::is_repeatable(*clause, rel.relid())).collect()
}

fn new_path(rel: Tree<RelOptInfo>, parameters: Option<Tree<pg_sys::ParamPathInfo>>) -> pg_sys::CustomPath {
    let path = pg_sys::Path {
        pathtype: Tag::T_CustomScan,
        parent: rel.as_ptr(),
        pathtarget: rel.reltarget().as_ptr(),
        param_info: or_null(parameters),
        rows: parameters.map_or(rel.rows(), |info| info.ppi_rows()),
        ..Default::default()
    };
    pg_sys::CustomPath {
        path,
        methods: &raw const PATH_METHODS.0,
        flags: pg_sys::CUSTOMPATH_SUPPORT_PROJECTION,
        ..Default::default()
    }
}

/// Keeps one of PostgreSQL's paths for a hot tier. A sequential scan would return the cold rows too, so it is replaced.
///
/// # Safety
/// `own` is a path of `rel` that is not in its list. Nothing else refers to it or to those in the list, which may be freed.
unsafe fn add_hot_path(rel: Tree<RelOptInfo>, own: Tree<pg_sys::Path>) {
    if hot_paths::uses_index(own) {
        // SAFETY: the path belongs to `rel`, and is not used again.
        return unsafe { pg_sys::add_path(rel.as_ptr(), own.as_ptr()) };
    }
    let mut custom = new_path(rel, own.param_info());
    (custom.path.startup_cost, custom.path.total_cost) = (own.startup_cost(), own.total_cost());
    // SAFETY: the path is complete, belongs to `rel`, and is not used again.
    unsafe { pg_sys::add_path(rel.as_ptr(), rel.builder().make(custom).as_ptr().cast()) };
}

/// Adds the scans that read the heap part as one of PostgreSQL's paths does: without order, and in the order of the query.
///
/// # Safety
/// As for [`add_hot_path`].
unsafe fn add_paths(
    rel: Tree<RelOptInfo>,
    table: Rel<'_>,
    (costs, restrictions, wanted): (&Costs, &[Tree], &[SortKey]),
    is_lookup: bool,
    own: Tree<pg_sys::Path>,
    cheapest_heap_part: f64,
) {
    let joins = repeatable(rel, own.param_info().map_or(List::EMPTY, |it| it.ppi_clauses()));
    let conditions = [restrictions, &joins].concat();
    let may_look_up = !joins.is_empty() && own.pathtype() != Tag::T_SampleScan;
    let is_lookup = is_lookup || (may_look_up && lookups::find(table, rel.relid(), &conditions).is_some());
    // SAFETY: the path has no other use.
    let child = (!is_lookup).then(|| unsafe { hot_paths::as_child(own) }).flatten();
    let weight = costs.heap_weight(own, wanted);
    let subqueries = subqueries::Cost::of(costs.root, rel, own, &conditions);
    let (own_startup, own_total) =
        (own.startup_cost() - subqueries.overcharge, own.total_cost() - subqueries.overcharge);
    let add = |order: &[SortKey], sorts: bool| {
        let mut custom = new_path(rel, own.param_info());
        let path = &mut custom.path;
        let cold = costs.of_scan((&conditions, &joins), path.rows, is_lookup, (order, wanted));
        let heap_rows = if costs.verdict == Verdict::Excluded { path.rows } else { own.rows() };
        let total = own_total + heap_rows * if sorts { SORT_COST } else { HOT_ROW_COST };
        // A sorted scan returns no cold row until it has found the first hot one, or that there is none.
        let first_row = if order.is_empty() || !costs.has_hot_rows() {
            0.0
        } else {
            (total - own_startup) / (weight * heap_rows).max(1.0)
        };
        path.startup_cost = cold.startup_cost + weight * if sorts { total } else { own_startup + first_row };
        let testing = if matches!(cold.need, Need::Nothing | Need::LaterRows) { 0.0 } else { subqueries.for_cold_rows };
        path.total_cost = cold.startup_cost + cold.run_cost + testing + weight * total;
        path.pathkeys = rel.builder().list(costs.root.query_pathkeys().iter().take(order.len())).as_ptr();
        let heap_part = (weight * own.total_cost(), weight * heap_rows);
        let is_needed =
            |child: &Tree<pg_sys::Path>| (!order.is_empty() && !sorts) || !hot_paths::reads_whole_index(*child);
        custom.custom_paths = rel.builder().list(child.filter(is_needed)).as_ptr();
        custom.custom_private = Notes::pack(cold.need, sorts, heap_part, cheapest_heap_part, costs.known_prices());
        // SAFETY: the path is complete, belongs to `rel`, and is not used again.
        unsafe { pg_sys::add_path(rel.as_ptr(), rel.builder().make(custom).as_ptr().cast()) };
    };
    add(&[], false);
    let is_top_n = early_stop::is_expected(costs.root) && !is_lookup && joins.is_empty();
    let presorted = child.map(|child| costs.useful_order(child.pathkeys())).unwrap_or_default();
    if !presorted.is_empty() && (is_top_n || costs.verdict == Verdict::Excluded) {
        add(&presorted, false);
    }
    let columns = wanted.iter().take_while(|key| key.is_column()).count();
    if is_top_n && costs.verdict != Verdict::Excluded && columns > presorted.len() {
        add(&wanted[..columns], true);
    }
}

static PATH_METHODS: Methods<pg_sys::CustomPathMethods> = Methods(pg_sys::CustomPathMethods {
    CustomName: custom_scan::NAME.as_ptr(),
    PlanCustomPath: Some(plan),
    ReparameterizeCustomPathByChild: None,
});

#[pg_guard]
unsafe extern "C-unwind" fn plan(
    root: *mut PlannerInfo,
    rel: *mut RelOptInfo,
    path: *mut pg_sys::CustomPath,
    targets: *mut pg_sys::List,
    clauses: *mut pg_sys::List,
    children: *mut pg_sys::List,
) -> *mut pg_sys::Plan {
    // SAFETY: the planner passes valid nodes and lists, and a custom path begins with a path.
    let (root, rel, path, targets, clauses, children) = unsafe {
        (
            Tree::new(root),
            Tree::new(rel),
            Tree::<pg_sys::Path>::new(path.cast()),
            List::new(targets),
            List::<pg_sys::RestrictInfo>::new(clauses),
            List::<pg_sys::Plan>::new(children),
        )
    };
    let (relid, quals) = (rel.relid(), clauses.actual_clauses());
    let conditions = repeatable(rel, clauses);
    let (entry, mut lookup, mut lake) = (root.entry(relid), None, None);
    let has_all_conditions = conditions.len() == quals.len();
    // A top-N scan may discard many rows, which is cheapest where they are found. A writer reads its child ahead of time.
    let filters = !path.pathkeys().is_empty()
        && root.row_marks().is_empty()
        && root.all_result_relids().is_empty()
        && has_all_conditions;
    let is_exact = children.first().is_some_and(|child| child.is::<pg_sys::IndexScan>() && child.qual().is_empty());
    // SAFETY: the planner has just made the child for this relation.
    let child = children.first().map(|child| unsafe { hot_paths::child_plan(child, relid, filters) });
    with_real_table(entry.relid(), |table| {
        lookup = child.is_none().then(|| lookups::find(table, relid, &conditions)).flatten();
        lake = Lake::of(table).ok().flatten().filter(|_| !table_rows::has_only_hot_rows(entry));
    });
    let keys = path.pathkeys().iter();
    let order: Vec<_> = keys.map(|key| SortKey::of(key, rel).expect("the path has only such keys")).collect();
    // A physical target list names all columns, but nothing reads the others.
    let own = [rel.reltarget().exprs(), quals].map(|expressions| (expressions.node(), relid));
    let used = Set::of_attributes(
        own.into_iter().chain(order.iter().filter_map(SortKey::expression).map(|key| (Some(key), 1))),
    );
    let is_used = |attribute: i32| used.has_attribute(attribute);
    let mark = root.row_marks().iter().find(|mark| mark.rti() == relid);
    let is_for_write = root.all_result_relids().contains(relid as i32)
        || mark.is_some_and(|mark| mark.strength() != pg_sys::LockClauseStrength::LCS_NONE);
    let is_fetched_again = is_for_write || mark.is_some();
    // The version of a cold row is looked up by its values.
    let uses_version = is_used(pg_sys::MinTransactionIdAttributeNumber);
    if uses_version {
        xmin::note_use();
    }
    let (notes, is_joined) = (Notes::of(path).unwrap_or_default(), path.param_info().is_some());
    let is_alone = root.all_baserels().len() == 1;
    let is_whole_statement = is_alone && root.query_level() == 1 && root.global().subplans().is_empty();
    let needs_prices = !(notes.needs(Need::Nothing) || (lookup.is_some() && is_whole_statement));
    let prices = lake
        .as_deref()
        .filter(|_| needs_prices)
        .map(|lake| notes.prices.unwrap_or_else(|| Prices::of(root, rel, lake)));
    let cold = prices.map(|prices| seeks::Scan { prices, conditions: &conditions, order: &order, is_joined });
    // Only a query can take a sample of the cold rows.
    let is_sampled = entry.tablesample().is_some();
    let chosen =
        cold.as_ref().filter(|_| !is_sampled && (lookup.is_none() || is_joined)).and_then(|cold| cold.choose());
    let seek = chosen.map(|it| it.plan).or_else(|| seeks::of_lookup(lake.as_deref()?, lookup.as_ref()?.index));
    let is_top_n = notes.needs(Need::LaterRows) && is_alone;
    let is_any_top_n = is_top_n || (notes.needs(Need::IndexTopN) && is_alone);
    // The union of the tiers also skips the lake if the cutoff excludes it, unless a join takes its rows to the engine.
    let union_skips_lake = notes.needs(Need::Nothing)
        && is_whole_statement
        && path.rows() > FEW_ROWS
        && lake.as_ref().is_some_and(|lake| {
            lake.keeps_hot_rows
                && Verdict::of(root, ColdBounds::of_cutoff(lake).needs(root.builder(), relid, &conditions))
                    == Verdict::Excluded
        });
    // Pushdown would sort all rows before the first one, however few the user fetches.
    let pages_cursor =
        is_alone && !order.is_empty() && !root.query().has_window_funcs() && early_stop::is_sorted_cursor(root);
    let named = rel.top_parent().unwrap_or(rel);
    if !notes.needs(Need::Nothing) && lake.as_ref().is_some_and(|lake| lake.keeps_hot_rows && !lake.is_hidden) {
        short_plan::record_partition(root, rel, notes.needs(Need::Scan));
    }
    // PostgreSQL plans the subquery of IN for half of its rows, but usually hashes all of them, even for the first row above.
    let fills_hash_table = is_alone
        && root.tuple_fraction() == 0.5
        && subqueries::is_in_expression(root)
        && root.query().limit_count().is_none()
        && !quals.iter().any(comes_from_nodes);
    let may_stop_early = !fills_hash_table && root.levels().any(|level| level.tuple_fraction() > 0.0);
    if let Some((cold, lake)) = cold.as_ref().zip(lake.as_deref())
        && local_conditions::is_worthwhile((cold, lake), path.rows(), notes.heap_part.0, may_stop_early)
    {
        short_plan::record_candidate(root.entry(named.relid()).relid(), lake.foreign_table);
    }
    short_plan::record(PlannedScan {
        table: root.entry(named.relid()).relid().to_u32(),
        is_top_n: is_any_top_n || pages_cursor,
        is_exact_top_n: is_top_n && is_exact && !notes.sorts_heap_part && seek.is_some(),
        scans_lake: !pages_cursor
            && (notes.needs(Need::Scan) || (seek.is_none() && lake.as_ref().is_some_and(|lake| !lake.is_tier()))),
        has_index: seek.is_some(),
        saves_request: !(union_skips_lake || notes.needs(Need::Index) || notes.needs(Need::IndexTopN)),
        pushdown: match is_whole_statement && (is_any_top_n || lookup.is_some()) {
            true => PushdownCost::default(),
            false => {
                let cheapest = if notes.need.is_some() { notes.cheapest_heap_part } else { path.total_cost() };
                let hot_rows = (!is_joined && !subqueries::is_in_expression(root)).then_some(notes.heap_part.1);
                let heap_cost = |path: Tree<pg_sys::Path>| Some(Notes::of(path)?.heap_part);
                pushdown_cost::estimate(root, (rel, cheapest), hot_rows, cold.as_ref(), heap_cost)
            }
        },
    });
    let is_read = |number: i16| is_used(number.into()) || order.iter().any(|key| key.attribute == number);
    let is_waiting_lock = |mark: Tree<pg_sys::PlanRowMark>| {
        mark.strength() > pg_sys::LockClauseStrength::LCS_FORKEYSHARE
            && mark.wait_policy() == pg_sys::LockWaitPolicy::LockWaitBlock
            && (lookup.is_some() || root.tuple_fraction() == 0.0)
    };
    let spare_rows = |most: f64| prices.map_or(most, |it| it.spare_rows(most));
    let is_sorted_cursor = !order.is_empty() && early_stop::is_sorted_cursor(root);
    let plan = custom_scan::Plan {
        is_sorted_cursor,
        awaits_all_writers: is_for_write
            && is_whole_statement
            && has_all_conditions
            && mark.is_none_or(is_waiting_lock),
        attributes: (1..=rel.max_attr())
            .filter(|number| is_fetched_again || uses_version || is_used(0) || is_read(*number))
            .collect(),
        is_for_write,
        is_fetched_again,
        has_only_hot_rows: table_rows::has_only_hot_rows(entry),
        uses_xmax: is_used(pg_sys::MaxTransactionIdAttributeNumber),
        // Row locks, joins and policies may discard some rows.
        first_batch: match order.first() {
            None => 0,
            Some(_) if is_sorted_cursor => spare_rows(CURSOR_BATCH) as i64,
            Some(_) => (2.0 * root.limit_tuples()).clamp(spare_rows(FEW_ROWS), 2.0 * TOP_N_ROWS_MAX) as i64,
        },
        sorts_heap_part: notes.sorts_heap_part,
        is_joined,
        seek,
        costly_condition: (!is_fetched_again && !is_sampled && lookup.is_none() && has_all_conditions)
            .then(|| custom_scan::CostlyCondition::choose(root, &conditions))
            .flatten(),
        is_only_top_n: is_top_n && is_whole_statement,
        may_stop_early,
        order,
        index: lookup.as_ref().map(|lookup| lookup.index.to_u32()),
        operators: lookup.iter().flat_map(|lookup| &lookup.keys).map(|(operator, _)| operator.to_u32()).collect(),
    };
    let values = lookup.iter().flat_map(|lookup| &lookup.keys).map(|(_, value)| *value);
    let expressions = root.builder().list(values.chain(conditions).map(Tree::copy));
    // SAFETY: the lists belong to this scan, the expressions are those that `plan` describes, and the new node is a custom scan.
    unsafe {
        let scan = custom_scan::node(relid, targets, quals, &plan, expressions).as_ptr();
        (*scan.cast::<pg_sys::CustomScan>()).custom_plans = root.builder().list(child).as_ptr();
        scan
    }
}
