//! Plans the scan of a real table. PostgreSQL's own paths would read the heap part only, so all of them are replaced.

mod blocks;
mod costs;
pub mod sizes;
pub mod union_recheck;

use std::cell::Cell;

use pgrx::{
    pg_guard,
    pg_sys::{self, NodeTag as Tag, PlannerInfo, RelOptInfo},
};

use super::{custom_scan, hot_paths, lake::Lake, lookups, sort_keys::SortKey, xmin};
use crate::{catalog::real_tables, deparse::table_rows, fdw::QUERY_COST, pg::node};
use costs::{Costs, FEW_ROWS, Need, PAGE_ROWS_MAX, Verdict};

/// Pushdown and parallel scans cannot make a plan of this cost much faster.
const SHORT_PLAN_COST: f64 = 5.0 * QUERY_COST;

/// The cost of sorting a row of the heap part below a LIMIT.
const SORT_COST: f64 = 0.03;

thread_local! {
    /// The numbers of scans that have been planned, of those that return a page of one table, and of those that are
    /// expected to need a scan of the lake.
    static PLANNED: Cell<[u64; 3]> = const { Cell::new([0; 3]) };
}

/// Tells whether a plan is short, and needs at most a few rows of the lake.
#[derive(Clone, Copy)]
pub struct ShortPlan([u64; 3]);

impl ShortPlan {
    /// Call this before the statement is planned.
    pub fn expect() -> Self {
        Self(PLANNED.get())
    }

    /// # Safety
    /// The plan is valid.
    pub unsafe fn is_met_by(self, planned: *mut pg_sys::PlannedStmt) -> bool {
        let [all, pages, lake_scans] = std::array::from_fn(|at| PLANNED.get()[at] - self.0[at]);
        // SAFETY: the plan is valid.
        let (cost, is_parallel) = unsafe { ((*(*planned).planTree).total_cost, (*planned).parallelModeNeeded) };
        lake_scans == 0 && !is_parallel && (cost < SHORT_PLAN_COST || (pages > 0 && pages == all))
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
            let paths = node::members::<pg_sys::Path>(std::mem::take(&mut (*rel).pathlist));
            if restrictions.iter().any(|info| pgrx::is_a((**info).clause.cast(), Tag::T_CurrentOfExpr)) {
                (*rel).pathlist = node::list(paths.into_iter().filter(|path| (**path).pathtype == Tag::T_TidScan));
                return;
            }
            if table_rows::has_only_hot_rows(&*entry) {
                return paths.into_iter().for_each(|path| add_hot_path(rel, path));
            }
            blocks::refuse(root, rel, &*entry);
            let conditions = repeatable(rel, restrictions);
            let costs = Costs::new(root, rel, lake.as_deref(), &conditions);
            if let Some(lake) = lake.as_ref().filter(|_| costs.verdict == Verdict::Excluded) {
                sizes::remove_cold_rows(&mut *rel, lake, &paths);
            }
            let is_hot_tier = lake.is_some_and(|lake| lake.keeps_hot_rows);
            paths.into_iter().for_each(|own| add_paths((rel, table), (&costs, &conditions), own, is_hot_tier));
        });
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
        clauses.filter(|clause| lookups::is_repeatable(*clause, (*rel).relid)).collect()
    }
}

unsafe fn new_path(rel: *mut RelOptInfo, parameters: *mut pg_sys::ParamPathInfo) -> *mut pg_sys::CustomPath {
    // SAFETY: `parameters` is null or belongs to `rel`, and the path is new.
    unsafe {
        let custom: *mut pg_sys::CustomPath = node::make(Tag::T_CustomPath);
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
    (rel, table): (*mut RelOptInfo, pg_sys::Relation),
    (costs, restrictions): (&Costs, &[*mut pg_sys::Node]),
    own: *mut pg_sys::Path,
    is_hot_tier: bool,
) {
    // SAFETY: `own` is a path of `rel` that is not in its list, and the other paths are new.
    unsafe {
        let joins =
            repeatable(rel, (*own).param_info.as_ref().map_or_else(Vec::new, |it| node::members(it.ppi_clauses)));
        let conditions = [restrictions, &joins].concat();
        let is_lookup = lookups::find(table, (*rel).relid, &conditions).is_some();
        let child = (!is_lookup).then(|| hot_paths::as_child(own)).flatten();
        let add = |order: &[SortKey], sorts: bool| {
            let custom = new_path(rel, (*own).param_info);
            let path = &mut (*custom).path;
            let cold = costs.of_scan((&conditions, &joins), path.rows, is_lookup, order.first());
            // PostgreSQL has charged for the cold rows too. Any other heap part is small, so its cost only breaks ties.
            let weight = if is_hot_tier { 1.0 } else { 0.001 };
            let total = (*own).total_cost + if sorts { path.rows * SORT_COST } else { 0.0 };
            path.startup_cost = cold.startup_cost + weight * if sorts { total } else { (*own).startup_cost };
            path.total_cost = cold.startup_cost + cold.run_cost + weight * total;
            path.pathkeys = pg_sys::list_copy_head(costs.root.query_pathkeys, order.len() as i32);
            ((*custom).custom_paths, (*custom).custom_private) =
                (node::list(child), node::int_list([cold.need as i32, sorts.into()]));
            pg_sys::add_path(rel, path);
        };
        add(&[], false);
        let is_page = costs.stops_early() && !is_lookup && joins.is_empty();
        let presorted = child.map(|child| costs.useful_order((*child).pathkeys)).unwrap_or_default();
        if !presorted.is_empty() && (is_page || costs.verdict == Verdict::Excluded) {
            add(&presorted, false);
        }
        if is_page && costs.verdict != Verdict::Excluded {
            let wanted = costs.useful_order(costs.root.query_pathkeys);
            if wanted.len() > presorted.len() {
                add(&wanted, true);
            }
        }
    }
}

static PATH_METHODS: custom_scan::Methods<pg_sys::CustomPathMethods> =
    custom_scan::Methods(pg_sys::CustomPathMethods {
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
    // SAFETY: the planner passes valid nodes, and has locked the relation.
    unsafe {
        let (relid, quals) = ((*rel).relid, pg_sys::extract_actual_clauses(clauses, false));
        let conditions = repeatable(rel, node::members(clauses));
        let (entry, mut lookup) = (&**(*root).simple_rte_array.add(relid as usize), None);
        let child = node::members(children).first().map(|child| hot_paths::child_plan(*child, relid));
        if child.is_none() {
            with_real_table(entry.relid, |table| lookup = lookups::find(table, relid, &conditions));
        }
        // A physical target list names all columns, but nothing reads the others.
        let mut used = std::ptr::null_mut();
        pg_sys::pull_varattnos((*(*rel).reltarget).exprs.cast(), relid, &raw mut used);
        pg_sys::pull_varattnos(quals.cast(), relid, &raw mut used);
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
        let keys = node::members::<pg_sys::PathKey>((*path).path.pathkeys).into_iter();
        let order: Vec<_> = keys.map(|key| SortKey::of(&*key, relid).expect("the path has only such keys")).collect();
        let private = node::integers((*path).custom_private);
        let needs = |need: Need| private.first() == Some(&(need as i32));
        let is_page = needs(Need::LaterRows) && pg_sys::bms_num_members((*root).all_baserels) == 1;
        let [all, pages, lake_scans] = PLANNED.get();
        PLANNED.set([all + 1, pages + u64::from(is_page), lake_scans + u64::from(needs(Need::Scan))]);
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
                .map_or(0, |_| (2.0 * (*root).limit_tuples).clamp(FEW_ROWS, 2.0 * PAGE_ROWS_MAX) as i64),
            sorts_heap_part: private.get(1) == Some(&1),
            is_joined: !(*path).path.param_info.is_null(),
            is_only_a_page: is_page && (*root).query_level == 1 && (*(*root).glob).subplans.is_null(),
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
