//! Plans the foreign scan of a base relation: its size, its path and its plan node.

use pgrx::{PgList, pg_guard, pg_sys};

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
        node::{self, Step},
        tree::Tree,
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
    // SAFETY: the planner passes valid nodes; what is stored in fdw_private lives as long as they do.
    unsafe {
        let cold = table_uuid::registered_table(relation);
        let condition = condition(root, rel);
        if condition.is_some_and(|condition| bounds::is_not_true(condition)) {
            pg_sys::mark_dummy_rel(rel);
        }
        let mut why_local = None;
        let (mut remote, mut keys, mut local, mut is_gated) = (Vec::new(), Vec::new(), Vec::new(), false);
        let point = time_travel::point(Tree::new(*(*root).simple_rte_array.add((*rel).relid as usize)));
        let past = point.map(|point| time_travel::piece(&cold, point, 0));
        let mut deparser = TableScan::new(Tree::new(root), (*rel).relid, relation, point.into_iter().collect());
        let may_cache = (*root).query_level > 1 && point.is_none_or(|point| is_known(point));
        let mut rescan_conditions = may_cache.then(|| (Vec::new(), Vec::new()));
        for info in PgList::<pg_sys::RestrictInfo>::from_pg((*rel).baserestrictinfo).iter_ptr() {
            if (*info).pseudoconstant {
                is_gated = true;
                continue;
            }
            if remote.len() >= OPERANDS_MAX {
                local.push(info);
                continue;
            }
            if let Some(lists) = row_lists::lists(Tree::new((*info).clause.cast())) {
                remote.extend(lists.into_iter().filter_map(|list| deparser.clause(list).ok()));
                local.push(info); // The lists only approximate the condition.
                continue;
            }
            match deparser.clause(Tree::new((*info).clause.cast())) {
                Ok(clause) => {
                    let key = keys::of_clause(&mut deparser, (*info).clause.cast());
                    if !comes_from_nodes(Tree::optional((*info).clause)) {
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
                    remote.extend(deparser.prefilter(Tree::new((*info).clause.cast())));
                    local.push(info);
                }
            }
        }
        // Statistics are not worth a request if the scan is currently known to be empty.
        let is_empty_now =
            condition.is_some_and(|c| bounds::is_not_true(pg_sys::estimate_expression_value(root, node::copy(c))));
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
        (*rel).tuples = tuples;
        // Selectivity needs reltuples and pages in proportion; set_baserel_size_estimates reads rel->tuples.
        estimate::with_extended_statistics(root, rel, || {
            pg_sys::set_baserel_size_estimates(root, rel);
            estimate::ignore_cutoff(root, rel, relation);
        });
        let values = deparser.values().drain(..).map(Tree::as_ptr).collect();
        let state =
            RelState { cold, past, remote, keys, rescan_conditions, values, local, why_local, is_gated, condition };
        (*rel).fdw_private = pgrx::PgMemoryContexts::CurrentMemoryContext.leak_and_drop_on_delete(state).cast();
    }
}

/// Derives a condition without columns that the relation's clauses imply, and folds its constants. This works if one
/// clause gives a column a constant upper bound, as the union of a table's tiers does.
unsafe fn condition(root: *mut pg_sys::PlannerInfo, rel: *mut pg_sys::RelOptInfo) -> Option<*mut pg_sys::Node> {
    // SAFETY: the planner's clauses are only read.
    unsafe {
        let clauses: Vec<*mut pg_sys::Node> = node::members::<pg_sys::RestrictInfo>((*rel).baserestrictinfo)
            .iter()
            .map(|i| (**i).clause.cast())
            .collect();
        let bound = clauses.iter().find_map(|clause| Bound::of_clause(*clause))?;
        let needed: Vec<_> = clauses.iter().filter_map(|clause| bound.needs(*clause)).collect();
        if needed.is_empty() {
            return None;
        }
        let folded = pg_sys::eval_const_expressions(root, node::connective(pg_sys::BoolExprType::AND_EXPR, needed));
        let is_true = node::cast::<pg_sys::Const>(folded).is_some() && !bounds::is_not_true(folded);
        (!is_true).then_some(folded)
    }
}

#[pg_guard]
pub unsafe extern "C-unwind" fn paths(
    root: *mut pg_sys::PlannerInfo,
    rel: *mut pg_sys::RelOptInfo,
    relation: pg_sys::Oid,
) {
    // SAFETY: the planner passes valid nodes, and has called `rel_size` for the base relation.
    unsafe {
        let state = state(rel);
        let remote_rows = if state.local.is_empty() { (*rel).rows } else { (*rel).tuples.max((*rel).rows) };
        let mut filter = pg_sys::QualCost::default();
        pg_sys::cost_qual_eval(&raw mut filter, node::list(state.local.iter().copied()), root);
        let row_cost = pg_sys::cpu_tuple_cost + (*(*rel).reltarget).cost.per_tuple;
        let run_cost = remote_rows * (ROW_COST + filter.per_tuple) + (*rel).rows * row_cost;
        let share_of_rows = |share: f64| {
            let (rows, total) = (pg_sys::clamp_row_est((*rel).rows * share), QUERY_COST + run_cost * share);
            let none = std::ptr::null_mut();
            &mut (*crate::pg::compat::create_foreignscan_path(root, rel, none, rows, QUERY_COST, total, none.cast()))
                .path
        };
        let path = share_of_rows(1.0);
        // Only the leader's session sees the right state of the table.
        path.parallel_safe = false;
        pg_sys::add_path(rel, path);
        if let Some(workers) = parallel_path::workers(root, rel, relation, remote_rows) {
            let path = share_of_rows(parallel_path::share(workers));
            (path.parallel_aware, path.parallel_workers) = (true, workers);
            pg_sys::add_partial_path(rel, path);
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
    // SAFETY: the planner passes valid nodes, and has called `rel_size` for the base relation.
    unsafe {
        if (*rel).reloptkind == pg_sys::RelOptKind::RELOPT_UPPER_REL {
            return super::upper::plan(best_path, tlist, outer_plan);
        }
        let state = state(rel);
        // A scan below LATERAL also receives join clauses, which were never considered for pushdown.
        let considered = node::members::<pg_sys::RestrictInfo>((*rel).baserestrictinfo);
        let (local, remote): (Vec<_>, Vec<_>) = node::members::<pg_sys::RestrictInfo>(scan_clauses)
            .into_iter()
            .partition(|info| state.local.contains(info) || !considered.contains(info));
        let local = pg_sys::extract_actual_clauses(node::list(local), false);
        // PostgreSQL must apply the shipped conditions to the rows of the delta.
        let has_delta = state.past.is_none() && delta::of(relation).is_some();
        let recheck = match has_delta {
            true => pg_sys::extract_actual_clauses(node::list(remote), false),
            false => std::ptr::null_mut(),
        };
        let locks = locks_rows(root, (*rel).relid, &state.cold.relation).or_raise();
        let is_target = locks || is_target(root, (*rel).relid);
        // On the write path `wal`, locking a row may copy it to the delta, which needs all columns.
        let copies_rows = locks && has_delta;
        let (outputs, wants_row_ids) = outputs(rel, relation, local, is_target, copies_rows).or_raise();
        let mut values = state.values.clone();
        let limit = super::upper::limit_clause(root, rel, relation, &mut values);
        // For a few rows, looking up their tombstones is faster than sending all tombstones to the engine.
        let is_parallel = (*best_path).path.parallel_aware;
        let checks_tombstones = limit.is_none()
            && !is_parallel
            && (wants_row_ids || ((*rel).rows <= FEW_ROWS && !state.keys.is_empty() && has_delta));
        let with_row_ids = wants_row_ids || checks_tombstones;
        let select = select_list(&outputs, with_row_ids);
        let rescan = match &state.rescan_conditions {
            Some((invariant, keys)) if !is_target && !wants_row_ids && !is_parallel => {
                let columns = key_columns(relation, keys).or_raise();
                Some(RescanPlan::new(keys.clone(), columns, (*rel).tuples, |names| {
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
        let above = pg_sys::extract_actual_clauses(scan_clauses, true);
        let conditions: Vec<_> = node::members(above).into_iter().chain(state.condition).collect();
        let condition = (!conditions.is_empty()).then(|| {
            values.push(pg_sys::make_ands_explicit(node::list(conditions)).cast());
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
            reads_nothing_else: !locks && reads_nothing_else((*root).parse, (*rel).relid),
            condition,
            empty_aggregate: None,
            is_partial: false,
            not_pushed_down: crate::pushdown::reason_not_pushed_down(relation).or_else(|| state.why_local.clone()),
        };
        pg_sys::make_foreignscan(
            tlist,
            local,
            (*rel).relid,
            node::list(values),
            plan::pack(&plan),
            std::ptr::null_mut(),
            recheck,
            outer_plan,
        )
    }
}

/// Whether a statement reads nothing with its snapshot except the target rows.
unsafe fn reads_nothing_else(query: *mut pg_sys::Query, target: pg_sys::Index) -> bool {
    // SAFETY: `query` is a valid Query, and the callback ignores its context.
    unsafe {
        let entries = node::members::<pg_sys::RangeTblEntry>((*query).rtable).into_iter().zip(1..);
        let is_only_scan = entries.into_iter().all(|(entry, index)| index == target || tier::is_view(entry));
        is_only_scan
            && !(*query).hasSubLinks
            && !node::walk(query.cast(), &mut |found, _| match pg_sys::check_functions_in_node(
                found,
                Some(may_read),
                std::ptr::null_mut(),
            ) {
                true => Step::Found,
                false => Step::Into,
            })
    }
}

/// Whether a function may read relations with the statement's snapshot.
#[pg_guard]
unsafe extern "C-unwind" fn may_read(function: pg_sys::Oid, _context: *mut std::ffi::c_void) -> bool {
    // SAFETY: the OID comes from an analyzed expression, so the function exists.
    function.to_u32() >= pg_sys::FirstNormalObjectId
        && unsafe { pg_sys::func_volatile(function) } as u8 == pg_sys::PROVOLATILE_STABLE
}

/// Whether the query locks the relation's rows. The table's write lock takes the place of row locks, so NOWAIT and SKIP
/// LOCKED cannot be supported.
unsafe fn locks_rows(root: *mut pg_sys::PlannerInfo, relid: pg_sys::Index, relation: &str) -> Result<bool> {
    // SAFETY: rowMarks is a list of PlanRowMarks.
    unsafe {
        let marks = PgList::<pg_sys::PlanRowMark>::from_pg((*root).rowMarks);
        let Some(mark) = marks.iter_ptr().find(|mark| (**mark).rti == relid) else { return Ok(false) };
        if (*mark).strength == pg_sys::LockClauseStrength::LCS_NONE {
            return Ok(false);
        }
        if (*mark).waitPolicy != pg_sys::LockWaitPolicy::LockWaitBlock {
            return Err(Error::refused(
                coldfront_core::sqlstate::FEATURE_NOT_SUPPORTED,
                format!("coldfront: cannot use NOWAIT or SKIP LOCKED on cold rows of {relation}"),
                "Omit the option, and set lock_timeout to limit the wait.",
            ));
        }
        Ok(true)
    }
}
