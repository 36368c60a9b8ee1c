//! Plans the foreign scan of a base relation: its size, its path and its plan node.

use coldfront_core::frame::Weight;
use pgrx::{pg_guard, pg_sys};

use super::{
    estimate::{self, QUERY_COST},
    outputs::{is_target, key_columns, outputs, select_list},
    parallel_path,
    rel_state::{RelState, state},
};
use crate::{
    catalog::table_uuid,
    delta,
    deparse::{
        constants::is_known, row_lists, shape::OPERANDS_MAX, table_scan::TableScan, template::Template, time_travel,
    },
    error::{Error, OrRaise, Result},
    pg::{
        expressions::comes_from_nodes,
        functions, planner,
        tree::{List, Tree, Walk},
    },
    scan::{
        keys::{self, PlannedKey},
        plan::{self, ScanPlan},
        rescan_cache::RescanPlan,
    },
    tier::{
        self,
        bounds::{self, Bound},
    },
};

/// The row estimate if the engine has no statistics.
const DEFAULT_ROWS: f64 = 1_000.0;
/// Cost of one row through the engine, in units of `seq_page_cost`.
const ROW_COST: f64 = 0.005;
/// A scan that is expected to find at most this many rows looks up each of them in the delta.
const FEW_ROWS: f64 = 1_000.0;

#[pg_guard]
pub unsafe extern "C-unwind" fn rel_size(
    root: *mut pg_sys::PlannerInfo,
    rel: *mut pg_sys::RelOptInfo,
    relation: pg_sys::Oid,
) {
    // SAFETY: the planner passes valid nodes.
    let (root, rel) = unsafe { (Tree::new(root), Tree::new(rel)) };
    let cold = table_uuid::registered_table(relation);
    let condition = condition(root, rel);
    if condition.is_some_and(|condition| bounds::is_not_true(condition)) {
        rel.mark_dummy();
    }
    let mut why_local = None;
    let (mut remote, mut keys, mut local, mut is_gated) = (Vec::new(), Vec::new(), Vec::new(), false);
    let point = time_travel::point(root.entry(rel.relid()));
    let past = point.map(|point| time_travel::piece(&cold, point, 0));
    let mut deparser = TableScan::new(root, rel.relid(), relation, point.into_iter().collect());
    let may_cache = root.query_level() > 1 && point.is_none_or(|point| is_known(point));
    let mut rescan_conditions = may_cache.then(|| (Vec::new(), Vec::new()));
    let has_policies = !root.entry(rel.relid()).security_quals().is_empty();
    for info in rel.baserestrictinfo() {
        if info.pseudoconstant() {
            is_gated = true;
            continue;
        }
        // Otherwise the counts of EXPLAIN would tell how many hidden rows satisfy the condition.
        // SAFETY: both nodes are valid, and are only read.
        if has_policies && !unsafe { pg_sys::restriction_is_securely_promotable(info.as_ptr(), rel.as_ptr()) } {
            why_local.get_or_insert("a condition that is not leakproof, under row security".to_owned());
            local.push(info);
            continue;
        }
        if remote.len() >= OPERANDS_MAX {
            local.push(info);
            continue;
        }
        if let Some(lists) = row_lists::lists(info.clause()) {
            remote.extend(lists.into_iter().filter_map(|list| deparser.clause(list).ok()));
            local.push(info); // The lists only approximate the condition.
            continue;
        }
        match deparser.clause(info.clause()) {
            Ok(clause) => {
                let key = keys::of_clause(&mut deparser, info.clause());
                if !comes_from_nodes(info.clause()) {
                    rescan_conditions.iter_mut().for_each(|(invariant, _)| invariant.push(clause.clone()));
                } else if let Some(key) = key.clone().filter(PlannedKey::is_comparison) {
                    rescan_conditions.iter_mut().for_each(|(_, parameterized)| parameterized.push(key.clone()));
                } else {
                    rescan_conditions = None;
                }
                remote.push(clause);
                keys.extend(key);
            }
            Err(why) => {
                why_local.get_or_insert(why.0);
                remote.extend(deparser.prefilter(info.clause()));
                local.push(info);
            }
        }
    }
    // Statistics are not worth a request if the scan is currently known to be empty.
    let is_empty_now = condition.is_some_and(|c| bounds::is_not_true(c.estimated(root)));
    let known = if is_empty_now {
        Some(0.0)
    } else if is_gated {
        None
    } else {
        estimate::table_rows(&cold.table)
    };
    // A past state is often read because the table has been emptied since.
    let known = known.filter(|rows| past.is_none() || *rows > DEFAULT_ROWS);
    let delta_rows = delta::of(relation).map_or(0.0, estimate::undrained_rows);
    let tuples = (known.unwrap_or(DEFAULT_ROWS) + delta_rows).max(1.0);
    rel.set_tuples(tuples);
    // Selectivity needs reltuples and pages in proportion; set_baserel_size_estimates reads rel->tuples.
    estimate::with_extended_statistics(root, rel, || {
        // SAFETY: this is a base relation of the planner.
        unsafe { pg_sys::set_baserel_size_estimates(root.as_ptr(), rel.as_ptr()) };
        estimate::ignore_cutoff(root, rel, relation);
    });
    let values = std::mem::take(deparser.values());
    let state = RelState { cold, past, remote, keys, rescan_conditions, values, local, why_local, is_gated, condition };
    let state = pgrx::PgMemoryContexts::CurrentMemoryContext.leak_and_drop_on_delete(state);
    // SAFETY: the field belongs to this wrapper, and the state lives as long as the relation.
    unsafe { (*rel.as_ptr()).fdw_private = state.cast() };
}

/// Derives a condition without columns that the relation's clauses imply, and folds its constants. This works if one
/// clause gives a column a constant upper bound, as the union of a table's tiers does.
fn condition<'a>(root: Tree<'a, pg_sys::PlannerInfo>, rel: Tree<'a, pg_sys::RelOptInfo>) -> Option<Tree<'a>> {
    let clauses = || rel.baserestrictinfo().iter().map(|info| info.clause());
    let bound = clauses().find_map(Bound::of_clause)?;
    let needed: Vec<_> = clauses().filter_map(|clause| bound.needs(clause)).collect();
    if needed.is_empty() {
        return None;
    }
    let folded = rel.builder().and(needed).folded(Some(root));
    let is_true = folded.is::<pg_sys::Const>() && !bounds::is_not_true(folded);
    (!is_true).then_some(folded)
}

#[pg_guard]
pub unsafe extern "C-unwind" fn paths(
    root: *mut pg_sys::PlannerInfo,
    rel: *mut pg_sys::RelOptInfo,
    relation: pg_sys::Oid,
) {
    // SAFETY: the planner passes valid nodes, and has called `rel_size` for the base relation.
    unsafe {
        let (root, rel) = (Tree::new(root), Tree::new(rel));
        let state = state(rel);
        let remote_rows = if state.local.is_empty() { rel.rows() } else { rel.tuples().max(rel.rows()) };
        let filter = root.cost_of(state.local.iter().map(|info| info.node()));
        let row_cost = pg_sys::cpu_tuple_cost + rel.reltarget().cost().per_tuple;
        let run_cost = remote_rows * (ROW_COST + filter.per_tuple) + rel.rows() * row_cost;
        let share_of_rows = |share: f64| {
            let (rows, total) = (planner::clamp_rows(rel.rows() * share), QUERY_COST + run_cost * share);
            let (root, rel, none) = (root.as_ptr(), rel.as_ptr(), std::ptr::null_mut());
            &mut (*crate::pg::compat::create_foreignscan_path(root, rel, none, rows, QUERY_COST, total, none.cast()))
                .path
        };
        let path = share_of_rows(1.0);
        // Only the leader's session sees the right state of the table.
        path.parallel_safe = false;
        pg_sys::add_path(rel.as_ptr(), path);
        if let Some(workers) = parallel_path::workers(root, rel, state, relation, remote_rows) {
            let path = share_of_rows(parallel_path::share(workers));
            (path.parallel_aware, path.parallel_workers) = (true, workers);
            pg_sys::add_partial_path(rel.as_ptr(), path);
        }
    }
}

/// Creates the plan node of a base scan or an aggregate scan.
#[pg_guard]
pub unsafe extern "C-unwind" fn plan(
    root: *mut pg_sys::PlannerInfo,
    rel: *mut pg_sys::RelOptInfo,
    relation: pg_sys::Oid,
    best_path: *mut pg_sys::ForeignPath,
    tlist: *mut pg_sys::List,
    scan_clauses: *mut pg_sys::List,
    outer_plan: *mut pg_sys::Plan,
) -> *mut pg_sys::ForeignScan {
    // SAFETY: the planner passes valid nodes, and has called `rel_size` for a base relation.
    unsafe {
        let (root, rel) = (Tree::new(root), Tree::new(rel));
        if rel.reloptkind() == pg_sys::RelOptKind::RELOPT_UPPER_REL {
            return super::upper::plan(best_path, tlist, outer_plan);
        }
        let scan =
            base_scan(root, rel, state(rel), relation, List::new(scan_clauses), (*best_path).path.parallel_aware);
        let [local, values, recheck] = [scan.local, scan.values, scan.recheck].map(List::as_ptr);
        let private = plan::pack(&scan.plan);
        pg_sys::make_foreignscan(tlist, local, rel.relid(), values, private, std::ptr::null_mut(), recheck, outer_plan)
    }
}

/// The contents of the plan node of a base scan.
struct BaseScan<'a> {
    plan: ScanPlan,
    /// The conditions that PostgreSQL applies to every row.
    local: List<'a>,
    /// The expressions of the run-time values.
    values: List<'a>,
    /// The conditions that PostgreSQL applies only to the rows of the delta.
    recheck: List<'a>,
}

fn base_scan<'a>(
    root: Tree<'a, pg_sys::PlannerInfo>,
    rel: Tree<'a, pg_sys::RelOptInfo>,
    state: &RelState<'a>,
    relation: pg_sys::Oid,
    scan_clauses: List<'a, pg_sys::RestrictInfo>,
    is_parallel: bool,
) -> BaseScan<'a> {
    let build = rel.builder();
    // A scan below LATERAL also receives join clauses, which were never considered for pushdown.
    let considered = rel.baserestrictinfo().to_vec();
    let (local, remote): (Vec<_>, Vec<_>) =
        scan_clauses.into_iter().partition(|info| state.local.contains(info) || !considered.contains(info));
    let local = build.list(local).actual_clauses();
    // PostgreSQL must apply the shipped conditions to the rows of the delta.
    let has_delta = state.past.is_none() && delta::of(relation).is_some();
    let recheck = match has_delta {
        true => build.list(remote).actual_clauses(),
        false => List::EMPTY,
    };
    let locks = locks_rows(root, rel.relid(), &state.cold.relation).or_raise();
    let is_target = locks || is_target(root, rel.relid());
    // On the write path `wal`, locking a row may copy it to the delta, which needs all columns.
    let copies_rows = locks && has_delta;
    let (outputs, wants_row_ids) = outputs(rel, relation, local, is_target, copies_rows).or_raise();
    let mut values = state.values.clone();
    let limit = super::upper::limit_clause(root, rel, state, relation, &mut values);
    // For a few rows, looking up their tombstones is faster than sending all tombstones to the engine.
    let checks_tombstones = limit.is_none()
        && !is_parallel
        && (wants_row_ids || (rel.rows() <= FEW_ROWS && !state.keys.is_empty() && has_delta));
    let with_row_ids = wants_row_ids || checks_tombstones;
    let select = select_list(&outputs, with_row_ids);
    let rescan = match &state.rescan_conditions {
        Some((invariant, keys)) if !is_target && !wants_row_ids && !is_parallel => {
            let columns = key_columns(relation, keys).or_raise();
            Some(RescanPlan::new(keys.clone(), columns, rel.tuples(), |names| {
                let mut sql = Template::text("SELECT ");
                names.iter().for_each(|name| sql.push(&format!("{name}, ")));
                sql.push(select.trim_start_matches("SELECT "));
                sql.append(state.source_where(invariant));
                sql
            }))
        }
        _ => None,
    };
    let mut sql = Template::text(&select);
    sql.append(state.source());
    if let Some(limit) = limit {
        sql.append(limit);
    }
    // The scan checks the gating conditions too, because it may be opened as the statement starts.
    // SAFETY: the conditions are valid, and the list is new.
    let above: List = unsafe { List::new(pg_sys::extract_actual_clauses(scan_clauses.as_ptr(), true)) };
    let conditions: Vec<_> = above.iter().chain(state.condition).collect();
    let condition = (!conditions.is_empty()).then(|| {
        values.push(build.and(conditions));
        values.len() - 1
    });
    let plan = ScanPlan {
        table: state.cold.table.clone(),
        foreign_table: relation.to_u32(),
        relation: state.cold.relation.clone(),
        sql,
        keys: state.keys.clone(),
        outputs,
        rescan,
        with_row_ids,
        checks_tombstones,
        is_target,
        locks,
        reads_nothing_else: !locks && reads_nothing_else(root.query(), rel.relid()),
        condition,
        empty_aggregate: None,
        is_partial: false,
        weight: Weight::Scan,
        not_pushed_down: crate::pushdown::reason_not_pushed_down(relation).or_else(|| state.why_local.clone()),
    };
    BaseScan { plan, local, values: build.list(values), recheck }
}

/// Whether a statement reads nothing with its snapshot except the target rows.
fn reads_nothing_else(query: Tree<pg_sys::Query>, target: pg_sys::Index) -> bool {
    let is_only_scan = query.rtable().iter().zip(1..).all(|(entry, index)| index == target || tier::is_view(entry));
    // SAFETY: the node is valid, and the callback ignores its context.
    let calls_reader =
        |found: Tree| unsafe { pg_sys::check_functions_in_node(found.as_ptr(), Some(may_read), std::ptr::null_mut()) };
    is_only_scan && !query.has_sub_links() && !query.has_node(calls_reader)
}

/// Whether a function may read relations with the statement's snapshot.
#[pg_guard]
unsafe extern "C-unwind" fn may_read(function: pg_sys::Oid, _context: *mut std::ffi::c_void) -> bool {
    function.to_u32() >= pg_sys::FirstNormalObjectId && functions::volatility(function) == pg_sys::PROVOLATILE_STABLE
}

/// Whether the query locks the relation's rows. The table's write lock takes the place of row locks, so NOWAIT and SKIP
/// LOCKED cannot be supported.
fn locks_rows(root: Tree<pg_sys::PlannerInfo>, relid: pg_sys::Index, relation: &str) -> Result<bool> {
    let Some(mark) = root.row_marks().iter().find(|mark| mark.rti() == relid) else { return Ok(false) };
    if mark.strength() == pg_sys::LockClauseStrength::LCS_NONE {
        return Ok(false);
    }
    if mark.wait_policy() != pg_sys::LockWaitPolicy::LockWaitBlock {
        return Err(Error::refused(
            coldfront_core::sqlstate::FEATURE_NOT_SUPPORTED,
            format!("coldfront: cannot use NOWAIT or SKIP LOCKED on cold rows of {relation}"),
            "Omit the option, and set lock_timeout to limit the wait.",
        ));
    }
    Ok(true)
}
