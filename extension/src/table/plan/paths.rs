//! Plans the scan of a real table that has not been replaced with a subquery, such as the target of an UPDATE.
//!
//! PostgreSQL's indexes cover only the heap part. If the planner could keep its own index scan,
//! `DELETE FROM events WHERE id = 7` would silently do nothing once that row had moved to the lake. [`replace`]
//! therefore takes PostgreSQL's paths away, and adds a custom path for each of them. It reads the heap part in the same
//! way, reads the cold rows too, and has the cost of both. When the planner has chosen one, [`plan`] turns it into the
//! custom scan `Iceberg Table`.

mod bitmaps;
mod blocks;
mod costs;
mod prices;
mod pushdown_cost;
mod ranges;
pub mod seeks;
pub mod short_plan;
pub mod sizes;
pub mod statistics;
mod subqueries;
pub mod union_recheck;

use std::cell::LazyCell;

use coldfront_core::plan_choice::{PlannedScan, PushdownCost};
use pgrx::{
    pg_guard,
    pg_sys::{self, NodeTag as Tag, PlannerInfo, RelOptInfo},
};

use super::hot_paths;
use crate::{
    catalog::real_tables,
    deparse::table_rows,
    pg::{executor::Methods, node},
    table::{
        lake::Lake,
        scan::{cold_bounds::ColdBounds, comparisons, custom_scan, lookups, sort_keys::SortKey},
        system_columns::xmin,
    },
};
use costs::{Costs, FEW_ROWS, Need, TOP_N_ROWS_MAX, Verdict};
use prices::Prices;

/// The cost of sorting a row of the heap part below a LIMIT.
const SORT_COST: f64 = 0.03;
/// The cost of passing on a row of the heap part, which PostgreSQL's own scan of a hot tier would save.
const HOT_ROW_COST: f64 = 0.01;

/// What a path tells its plan.
#[derive(Clone, Copy, Default)]
struct Notes {
    /// This is missing for a scan of hot rows only.
    need: Option<i32>,
    sorts_heap_part: bool,
    /// The cost and the rows of the heap part alone.
    heap_part: (f64, f64),
    /// The prices with which the path was estimated, or null if it needed none.
    prices: *const Prices,
}

impl Notes {
    fn pack(need: Need, sorts_heap_part: bool, (cost, rows): (f64, f64), prices: Option<&Prices>) -> *mut pg_sys::List {
        // Unlike a plan, a path never leaves the planner's memory, so it can hold an address.
        let address = prices.map_or(0, |prices| std::ptr::from_ref(prices) as u64);
        let (high, low) = ((address >> 32) as i32, address as i32);
        node::int_list([need as i32, sorts_heap_part.into(), cost as i32, rows as i32, high, low])
    }

    /// Returns `None` for a path of any other kind.
    unsafe fn of(path: *mut pg_sys::Path) -> Option<Self> {
        // SAFETY: each cast follows a check of the tag, and the methods identify the provider.
        unsafe {
            if let Some(projection) = node::cast::<pg_sys::ProjectionPath>(path) {
                return Self::of((*projection).subpath);
            }
            let custom = &*node::cast::<pg_sys::CustomPath>(path)?;
            std::ptr::eq(custom.methods, &raw const PATH_METHODS.0).then_some(())?;
            let [need, sorts, cost, rows, high, low] = node::integers(custom.custom_private)[..] else { return None };
            let prices = (u64::from(high as u32) << 32 | u64::from(low as u32)) as *const Prices;
            Some(Self { need: Some(need), sorts_heap_part: sorts == 1, heap_part: (cost.into(), rows.into()), prices })
        }
    }

    fn needs(&self, need: Need) -> bool {
        self.need == Some(need as i32)
    }
}

/// Runs `f` if a relation is a real table. The planner has locked it.
unsafe fn with_real_table(relation: pg_sys::Oid, f: impl FnOnce(pg_sys::Relation)) {
    // SAFETY: the relation is locked, and stays open while `f` runs.
    unsafe {
        let table = pg_sys::table_open(relation, pg_sys::NoLock as i32);
        if real_tables::is_real(table) {
            f(table);
        }
        pg_sys::table_close(table, pg_sys::NoLock as i32);
    }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn replace(
    root: *mut PlannerInfo,
    rel: *mut RelOptInfo,
    entry: *mut pg_sys::RangeTblEntry,
) {
    // SAFETY: the planner passes valid nodes of a relation whose own paths are complete.
    unsafe {
        if pg_sys::is_dummy_rel(rel) {
            return;
        }
        with_real_table((*entry).relid, |table| {
            let lake = Lake::of(table).ok().flatten();
            if lake.as_ref().is_some_and(|lake| lake.is_empty_tier()) {
                return pg_sys::mark_dummy_rel(rel);
            }
            if !table_rows::has_only_hot_rows(&*entry) {
                ((*rel).partial_pathlist, (*rel).consider_parallel) = (std::ptr::null_mut(), false);
            }
            let restrictions = node::members::<pg_sys::RestrictInfo>((*rel).baserestrictinfo);
            let (mut paths, rows_at_first) =
                (node::members::<pg_sys::Path>(std::mem::take(&mut (*rel).pathlist)), (*rel).rows);
            if restrictions.iter().any(|info| pgrx::is_a((**info).clause.cast(), Tag::T_CurrentOfExpr)) {
                (*rel).pathlist = node::list(paths.into_iter().filter(|path| (**path).pathtype == Tag::T_TidScan));
                return;
            }
            if table_rows::has_only_hot_rows(&*entry) {
                return paths.into_iter().for_each(|path| add_hot_path(rel, path));
            }
            blocks::refuse(root, rel, &*entry);
            let conditions = repeatable(rel, restrictions);
            let is_lookup = lookups::find(table, (*rel).relid, &conditions).is_some();
            // A lookup in a hot tier has one plan, whatever the bounds say.
            let bounded = lake.as_deref().filter(|lake| !(is_lookup && lake.keeps_hot_rows));
            let costs = Costs::new(root, rel, bounded, &conditions);
            let wanted = if costs.stops_early() { costs.useful_order((*root).query_pathkeys) } else { Vec::new() };
            match lake.as_deref() {
                Some(lake) if costs.verdict == Verdict::Excluded => sizes::remove_cold_rows(root, rel, lake, &paths),
                // A lookup and a top-N query on hot rows are too short for a second estimate, and would not gain from it.
                Some(lake) if !is_lookup && !costs.begins_with_hot_rows(&wanted) => {
                    sizes::estimate_each_tier(root, rel, lake)
                }
                _ => {}
            }
            if (*rel).rows > rows_at_first && !(*rel).ppilist.is_null() {
                add_inner_paths(root, rel, &mut paths);
            }
            paths.into_iter().for_each(|own| add_paths(rel, table, (&costs, &conditions, &wanted), is_lookup, own));
        });
    }
}

/// Adds the paths for the inner side of a nested loop that PostgreSQL has discarded. If a past period leaves no hot row, a key
/// from a join seemed to gain nothing, but it does for the cold rows.
unsafe fn add_inner_paths(root: *mut PlannerInfo, rel: *mut RelOptInfo, paths: &mut Vec<*mut pg_sys::Path>) {
    // SAFETY: the relation's list of paths is empty before and afterward.
    unsafe {
        let mut missing = node::members::<pg_sys::ParamPathInfo>((*rel).ppilist);
        missing.retain(|parameters| paths.iter().all(|path| (**path).param_info != *parameters));
        if !missing.is_empty() {
            pg_sys::create_index_paths(root, rel);
            let made = node::members::<pg_sys::Path>(std::mem::take(&mut (*rel).pathlist));
            paths.extend(made.into_iter().filter(|path| missing.contains(&(**path).param_info)));
        }
    }
}

/// Returns the conditions that may be evaluated before those of row security, and in the engine.
unsafe fn repeatable(
    rel: *mut RelOptInfo,
    conditions: impl IntoIterator<Item = *mut pg_sys::RestrictInfo>,
) -> Vec<*mut pg_sys::Node> {
    // SAFETY: the conditions are RestrictInfo nodes of `rel`.
    unsafe {
        let is_safe = |info: &*mut pg_sys::RestrictInfo| {
            !(**info).pseudoconstant && pg_sys::restriction_is_securely_promotable(*info, rel)
        };
        let clauses = conditions.into_iter().filter(is_safe).map(|info| (*info).clause.cast());
        clauses.filter(|clause| comparisons::is_repeatable(*clause, (*rel).relid)).collect()
    }
}

unsafe fn new_path(rel: *mut RelOptInfo, parameters: *mut pg_sys::ParamPathInfo) -> *mut pg_sys::CustomPath {
    // SAFETY: `parameters` is null or belongs to `rel`, and the path is new.
    unsafe {
        let custom = node::make::<pg_sys::CustomPath>();
        ((*custom).methods, (*custom).flags) = (&raw const PATH_METHODS.0, pg_sys::CUSTOMPATH_SUPPORT_PROJECTION);
        let path = &mut (*custom).path;
        (path.pathtype, path.parent, path.pathtarget, path.param_info) =
            (Tag::T_CustomScan, rel, (*rel).reltarget, parameters);
        path.rows = parameters.as_ref().map_or((*rel).rows, |info| info.ppi_rows);
        custom
    }
}

/// Keeps one of PostgreSQL's paths for a hot tier. A sequential scan would return the cold rows too, so it is replaced.
unsafe fn add_hot_path(rel: *mut RelOptInfo, own: *mut pg_sys::Path) {
    // SAFETY: `own` is a path of `rel` that is not in its list.
    unsafe {
        if hot_paths::uses_index(own) {
            return pg_sys::add_path(rel, own);
        }
        let path = &mut (*new_path(rel, (*own).param_info)).path;
        (path.startup_cost, path.total_cost) = ((*own).startup_cost, (*own).total_cost);
        pg_sys::add_path(rel, path);
    }
}

/// Adds the scans that read the heap part as one of PostgreSQL's paths does: without order, and in the order of the query.
unsafe fn add_paths(
    rel: *mut RelOptInfo,
    table: pg_sys::Relation,
    (costs, restrictions, wanted): (&Costs, &[*mut pg_sys::Node], &[SortKey]),
    is_lookup: bool,
    own: *mut pg_sys::Path,
) {
    // SAFETY: `own` is a path of `rel` that is not in its list, and the other paths are new.
    unsafe {
        let joins =
            repeatable(rel, (*own).param_info.as_ref().map_or_else(Vec::new, |it| node::members(it.ppi_clauses)));
        let conditions = [restrictions, &joins].concat();
        let is_lookup = is_lookup || (!joins.is_empty() && lookups::find(table, (*rel).relid, &conditions).is_some());
        let child = (!is_lookup).then(|| hot_paths::as_child(own)).flatten();
        let weight = costs.heap_weight(&*own, wanted);
        let subqueries = LazyCell::new(|| subqueries::cost(costs.root, &*rel, &*own, &conditions));
        let add = |order: &[SortKey], sorts: bool| {
            let custom = new_path(rel, (*own).param_info);
            let path = &mut (*custom).path;
            let cold = costs.of_scan((&conditions, &joins), path.rows, is_lookup, (order, wanted));
            let heap_rows = if costs.verdict == Verdict::Excluded { path.rows } else { (*own).rows };
            let total = (*own).total_cost + heap_rows * if sorts { SORT_COST } else { HOT_ROW_COST };
            // A sorted scan returns no cold row until it has found the first hot one, or that there is none.
            let first_row = if order.is_empty() || !costs.has_hot_rows() {
                0.0
            } else {
                (total - (*own).startup_cost) / (weight * heap_rows).max(1.0)
            };
            path.startup_cost =
                cold.startup_cost + weight * if sorts { total } else { (*own).startup_cost + first_row };
            let testing = if matches!(cold.need, Need::Nothing | Need::LaterRows) { 0.0 } else { *subqueries };
            path.total_cost = cold.startup_cost + cold.run_cost + testing + weight * total;
            path.pathkeys = pg_sys::list_copy_head(costs.root.query_pathkeys, order.len() as i32);
            let heap_part = (weight * (*own).total_cost, weight * heap_rows);
            (*custom).custom_paths = node::list(child);
            (*custom).custom_private = Notes::pack(cold.need, sorts, heap_part, costs.known_prices());
            pg_sys::add_path(rel, path);
        };
        add(&[], false);
        let is_top_n = costs.stops_early() && !is_lookup && joins.is_empty();
        let presorted = child.map(|child| costs.useful_order((*child).pathkeys)).unwrap_or_default();
        if !presorted.is_empty() && (is_top_n || costs.verdict == Verdict::Excluded) {
            add(&presorted, false);
        }
        let columns = wanted.iter().take_while(|key| key.is_column()).count();
        if is_top_n && costs.verdict != Verdict::Excluded && columns > presorted.len() {
            add(&wanted[..columns], true);
        }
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
    // SAFETY: the planner passes valid nodes, and has locked the relation. The prices last as long as the path.
    unsafe {
        let (relid, quals) = ((*rel).relid, pg_sys::extract_actual_clauses(clauses, false));
        let conditions = repeatable(rel, node::members(clauses));
        let (entry, mut lookup, mut lake) = (&**(*root).simple_rte_array.add(relid as usize), None, None);
        let has_all_conditions = conditions.len() == node::members::<pg_sys::Node>(quals).len();
        // A top-N scan may discard many rows, which is cheapest where they are found. A writer reads its child ahead of time.
        let filters = !(*path).path.pathkeys.is_null()
            && (*root).rowMarks.is_null()
            && (*root).all_result_relids.is_null()
            && has_all_conditions;
        let is_exact = node::members::<pg_sys::Plan>(children)
            .first()
            .is_some_and(|child| (**child).type_ == Tag::T_IndexScan && (**child).qual.is_null());
        let child = node::members(children).first().map(|child| hot_paths::child_plan(*child, relid, filters));
        with_real_table(entry.relid, |table| {
            lookup = child.is_none().then(|| lookups::find(table, relid, &conditions)).flatten();
            lake = Lake::of(table).ok().flatten().filter(|_| !table_rows::has_only_hot_rows(entry));
        });
        // A physical target list names all columns, but nothing reads the others.
        let mut used = std::ptr::null_mut();
        pg_sys::pull_varattnos((*(*rel).reltarget).exprs.cast(), relid, &raw mut used);
        pg_sys::pull_varattnos(quals.cast(), relid, &raw mut used);
        let keys = node::members::<pg_sys::PathKey>((*path).path.pathkeys).into_iter();
        let order: Vec<_> = keys.map(|key| SortKey::of(&*key, &*rel).expect("the path has only such keys")).collect();
        order.iter().filter_map(SortKey::expression).for_each(|key| pg_sys::pull_varattnos(key, 1, &raw mut used));
        let is_used =
            |attribute: i32| pg_sys::bms_is_member(attribute - pg_sys::FirstLowInvalidHeapAttributeNumber, used);
        let mark = node::members::<pg_sys::PlanRowMark>((*root).rowMarks)
            .into_iter()
            .map(|mark| &*mark)
            .find(|mark| mark.rti == relid);
        let is_for_write = pg_sys::bms_is_member(relid as i32, (*root).all_result_relids)
            || mark.is_some_and(|mark| mark.strength != pg_sys::LockClauseStrength::LCS_NONE);
        let is_fetched_again = is_for_write || mark.is_some();
        // The version of a cold row is looked up by its values.
        let uses_version = is_used(pg_sys::MinTransactionIdAttributeNumber);
        if uses_version {
            xmin::note_use();
        }
        let (notes, is_joined) = (Notes::of(path.cast()).unwrap_or_default(), !(*path).path.param_info.is_null());
        let is_alone = pg_sys::bms_num_members((*root).all_baserels) == 1;
        let is_whole_statement = is_alone && (*root).query_level == 1 && (*(*root).glob).subplans.is_null();
        let needs_prices = !(notes.needs(Need::Nothing) || (lookup.is_some() && is_whole_statement));
        let prices = lake
            .as_deref()
            .filter(|_| needs_prices)
            .map(|lake| notes.prices.as_ref().unwrap_or_else(|| Prices::of(root, rel, lake)));
        let cold = prices.map(|prices| seeks::Scan { prices, conditions: &conditions, order: &order, is_joined });
        let chosen = cold.as_ref().filter(|_| lookup.is_none() || is_joined).and_then(|cold| cold.choose());
        let seek = chosen.map(|it| it.plan).or_else(|| seeks::of_lookup(lake.as_deref()?, lookup.as_ref()?.index));
        let is_top_n = notes.needs(Need::LaterRows) && is_alone;
        let is_any_top_n = is_top_n || (notes.needs(Need::IndexTopN) && is_alone);
        // The union of the tiers also skips the lake if the cutoff excludes it, unless a join takes its rows to the engine.
        let union_skips_lake = notes.needs(Need::Nothing)
            && is_whole_statement
            && (*path).path.rows > FEW_ROWS
            && lake.as_ref().is_some_and(|lake| {
                lake.keeps_hot_rows
                    && Verdict::of(root, ColdBounds::of_cutoff(lake).needs(relid, &conditions)) == Verdict::Excluded
            });
        let named = (*rel).top_parent.as_ref().unwrap_or(&*rel);
        short_plan::record(PlannedScan {
            table: (**(*root).simple_rte_array.add(named.relid as usize)).relid.to_u32(),
            is_top_n: is_any_top_n,
            is_exact_top_n: is_top_n && is_exact && !notes.sorts_heap_part && seek.is_some(),
            scans_lake: notes.needs(Need::Scan)
                || (seek.is_none() && lake.as_ref().is_some_and(|lake| !lake.is_tier())),
            has_index: seek.is_some(),
            saves_request: !(union_skips_lake || notes.needs(Need::Index) || notes.needs(Need::IndexTopN)),
            pushdown: match is_whole_statement && (is_any_top_n || lookup.is_some()) {
                true => PushdownCost::default(),
                false => pushdown_cost::estimate(root, cold.as_ref(), |path| Some(Notes::of(path)?.heap_part)),
            },
        });
        let is_read = |number: i16| is_used(number.into()) || order.iter().any(|key| key.attribute == number);
        let plan = custom_scan::Plan {
            attributes: (1..=(*rel).max_attr)
                .filter(|number| is_fetched_again || uses_version || is_used(0) || is_read(*number))
                .collect(),
            is_for_write,
            is_fetched_again,
            has_only_hot_rows: table_rows::has_only_hot_rows(entry),
            uses_xmax: is_used(pg_sys::MaxTransactionIdAttributeNumber),
            // Row locks, joins and policies may discard some rows.
            first_batch: order
                .first()
                .map_or(0, |_| (2.0 * (*root).limit_tuples).clamp(FEW_ROWS, 2.0 * TOP_N_ROWS_MAX) as i64),
            sorts_heap_part: notes.sorts_heap_part,
            is_joined,
            seek,
            costly_condition: (!is_fetched_again && lookup.is_none() && has_all_conditions)
                .then(|| custom_scan::CostlyCondition::choose(root, &conditions))
                .flatten(),
            is_only_top_n: is_top_n && is_whole_statement,
            may_stop_early: std::iter::successors(root.as_ref(), |level| level.parent_root.as_ref())
                .any(|level| level.tuple_fraction > 0.0),
            order,
            index: lookup.as_ref().map(|lookup| lookup.index.to_u32()),
            operators: lookup.iter().flat_map(|lookup| &lookup.keys).map(|(operator, _)| operator.to_u32()).collect(),
        };
        let values = lookup.iter().flat_map(|lookup| &lookup.keys).map(|(_, value)| *value);
        let scan = custom_scan::node(relid, targets, quals, &plan, node::copy(node::list(values.chain(conditions))));
        (*scan.cast::<pg_sys::CustomScan>()).custom_plans = node::list(child);
        scan
    }
}
