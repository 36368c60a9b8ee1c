//! The planner hooks. `docs/internals/planner.md` explains which statement gets which scan.
//!
//! [`plan`] runs around PostgreSQL's planner, and rewrites the statement before that sees it. The other hooks run
//! inside the planner, and correct what it knows about each real table. Without them it would take the heap part for
//! the whole table: it would expect a few rows where the lake has millions, and choose an index scan that finds none of
//! those.

mod steps;

use pgrx::{pg_guard, pg_sys};

use crate::{
    catalog::{installation, real_tables},
    delta::heap_part,
    deparse::{heap, time_travel},
    dump::dump_reads,
    pg::{
        compat, gate, planner, switch,
        tree::{Params, Tree},
    },
    pushdown::{custom_path, heap_rows, placeholder, raw_calls},
    rollup,
    table::{
        self,
        plan::paths::{
            partitions, sizes,
            statistics::{definitions, supply},
            union_recheck,
        },
    },
    validity,
};
use steps::Statement;

static mut PREVIOUS_INFO: pg_sys::get_relation_info_hook_type = None;
static mut PREVIOUS_STATISTICS: pg_sys::get_relation_stats_hook_type = None;
static mut PREVIOUS_INDEX_STATISTICS: pg_sys::get_index_stats_hook_type = None;

type PathsHook = unsafe extern "C-unwind" fn(
    *mut pg_sys::PlannerInfo,
    *mut pg_sys::RelOptInfo,
    pg_sys::Index,
    *mut pg_sys::RangeTblEntry,
);

/// The instances of [`paths`], which [`stay_last`] installs in this order.
const PATHS: [PathsHook; 4] = [paths::<0>, paths::<1>, paths::<2>, paths::<3>];
/// The hook that each instance has replaced.
static mut PREVIOUS_PATHS: [pg_sys::set_rel_pathlist_hook_type; PATHS.len()] = [None; PATHS.len()];
static mut INSTALLED_PATHS: usize = 0;
static mut PREVIOUS_UPPER_PATHS: pg_sys::create_upper_paths_hook_type = None;

unsafe extern "C-unwind" fn on_statement(
    query: *mut pg_sys::Query,
    text: *const std::ffi::c_char,
    options: i32,
    params: pg_sys::ParamListInfo,
) -> *mut pg_sys::PlannedStmt {
    // SAFETY: these are the planner's arguments, and no value here has a destructor that a long jump could skip.
    unsafe {
        let (query, params) = (Tree::new(query), Params::new(params));
        validity::settings::note_parsing();
        if switch::may_be_privileged() {
            gate::check::before_planning(query);
        }
        if !has_extension() {
            return planner::call_next(query.as_ptr(), text, options, params.as_ptr());
        }
        stay_last();
        if heap_part::shows_any_parts() {
            dump_reads::before_planning(query, text);
        }
        let planned = gate::key_checks::plan(query, || plan(Statement::new(query, text, options, params)));
        dump_reads::after_planning(text);
        planned
    }
}

#[pg_guard]
extern "C-unwind" fn has_extension() -> bool {
    installation::is_present()
}

/// Plans a statement. `docs/internals/planner.md` explains each step, and why they have this order.
fn plan(mut statement: Statement) -> *mut pg_sys::PlannedStmt {
    statement.keep_original();

    // Rewrite the statement, so that it names the tables that it really reads and writes.
    statement.rewrite_catalog_queries();
    statement.inline_functions_in_from();
    statement.defer_rollup_queries();
    statement.prepare_real_tables();

    // Decide which tables keep their own scans and indexes, and which are read through the engine.
    statement.try_plan_without_pushdown();
    statement.expand_remaining_tables();
    statement.optimize_tiers();
    statement.add_cursor_tids();
    statement.make_plan();
    statement.keep_filtered_scan();

    // Tell the plan cache what the plan costs, and when it becomes invalid.
    statement.correct_estimates();
    statement.record_dependencies();
    statement.finish()
}

fn is_table(entry: Tree<pg_sys::RangeTblEntry>) -> bool {
    entry.rtekind() == pg_sys::RTEKind::RTE_RELATION && entry.relkind() == b'r' && !entry.inh()
}

/// Whether the planner is at a query whose rows go to the engine.
fn is_sent(root: Tree<pg_sys::PlannerInfo>) -> bool {
    // SAFETY: the query is valid.
    root.query_level() > 1 && heap::is_sent(unsafe { &*root.query().as_ptr() })
}

fn is_outermost(instance: PathsHook) -> bool {
    // SAFETY: a backend has a single thread.
    unsafe { pg_sys::set_rel_pathlist_hook }.is_some_and(|hook| std::ptr::fn_addr_eq(hook, instance))
}

/// Installs [`paths`] again if a library that was loaded later has put its own hook in front. That hook could otherwise
/// restore the paths that miss cold rows, as pg_hint_plan does for a scan hint.
fn stay_last() {
    // SAFETY: a backend has a single thread.
    unsafe {
        let next = INSTALLED_PATHS;
        if next < PATHS.len() && !PATHS.into_iter().any(is_outermost) {
            PREVIOUS_PATHS[next] = pg_sys::set_rel_pathlist_hook;
            (pg_sys::set_rel_pathlist_hook, INSTALLED_PATHS) = (Some(PATHS[next]), next + 1);
        }
    }
}

/// Gives each pushed-down query and each real table its custom scan path, and passes conditions to the functions that run engine SQL.
unsafe extern "C-unwind" fn paths<const INSTANCE: usize>(
    root: *mut pg_sys::PlannerInfo,
    rel: *mut pg_sys::RelOptInfo,
    index: pg_sys::Index,
    entry: *mut pg_sys::RangeTblEntry,
) {
    // SAFETY: PostgreSQL passes valid arguments to the hook, and they are passed on unchanged.
    unsafe {
        if let Some(previous) = PREVIOUS_PATHS[INSTANCE] {
            previous(root, rel, index, entry);
        }
        // The outermost instance does the work.
        if INSTANCE + 1 < INSTALLED_PATHS && !is_outermost(PATHS[INSTANCE]) {
            return;
        }
        let (root, rel, entry) = (Tree::new(root), Tree::new(rel), Tree::new(entry));
        if table::system_columns::ctid_calls::tags_partition(root.query(), entry) {
            table::plan::paths::blocks::refuse(root, rel, entry);
        }
        if is_sent(root) && is_table(entry) {
            heap_rows::page_copy::add_path(root, rel, entry);
        }
        if placeholder::is_pushed_query(entry) {
            custom_path::replace_paths(root, rel, entry);
        } else if entry.rtekind() == pg_sys::RTEKind::RTE_FUNCTION {
            raw_calls::push_conditions(root, rel, entry);
            rollup::plan::pass_conditions(rel, entry);
        } else if real_tables::may_be_open() && is_table(entry) {
            table::plan::paths::replace(root, rel, entry);
        } else if union_recheck::may_be_needed(root, entry) {
            union_recheck::cover_paths(rel, entry);
        }
        if definitions::may_need_preparation(rel, entry) {
            definitions::prepare_for_joins(rel, entry);
        }
    }
}

/// Lets parallel workers send the heap rows of a pushed-down query.
unsafe extern "C-unwind" fn upper_paths(
    root: *mut pg_sys::PlannerInfo,
    stage: pg_sys::UpperRelationKind::Type,
    input: *mut pg_sys::RelOptInfo,
    output: *mut pg_sys::RelOptInfo,
    extra: *mut std::ffi::c_void,
) {
    // SAFETY: PostgreSQL passes valid arguments to the hook, and they are passed on unchanged.
    unsafe {
        if let Some(previous) = PREVIOUS_UPPER_PATHS {
            previous(root, stage, input, output, extra);
        }
        let (root, output) = (Tree::new(root), Tree::new(output));
        if stage == pg_sys::UpperRelationKind::UPPERREL_FINAL && is_sent(root) {
            heap_rows::parallel_path::add(root, output);
        }
    }
}

/// Keeps the planner from relying on constraints that a past state or the rows of another writer may violate, and
/// corrects the size of a real table.
unsafe extern "C-unwind" fn relation_info(
    root: *mut pg_sys::PlannerInfo,
    relation: pg_sys::Oid,
    is_parent: bool,
    rel: *mut pg_sys::RelOptInfo,
) {
    // SAFETY: PostgreSQL passes valid arguments to the hook, and they are passed on unchanged.
    unsafe {
        if let Some(previous) = PREVIOUS_INFO {
            previous(root, relation, is_parent, rel);
        }
        // Another planner hook may not have called ours.
        stay_last();
        let (root, rel) = (Tree::new(root), Tree::new(rel));
        let entry = root.entry(rel.relid());
        if rollup::access::has_statistics(relation) {
            rollup::access::filter_statistics(root, relation, rel);
        } else if rollup::registry::may_have_any() {
            rollup::access::check_entry(root.query(), entry);
        }
        if time_travel::point(entry).is_some() {
            compat::forget_not_null(&mut *rel.as_ptr());
        } else if real_tables::may_be_open() && is_table(entry) {
            if rel.parent().is_some() {
                partitions::inherit_restriction(root, rel);
            }
            sizes::add_cold_rows(root, relation, rel);
        } else if entry.relkind() == b'f' {
            definitions::lend_to_foreign_table(relation, rel);
        }
        if entry.relkind() == b'p' || (entry.relkind() == b'r' && real_tables::may_be_open()) {
            table::plan::constraints::limit_trust(root, relation, rel);
        }
    }
}

/// Gives the planner the statistics of cold rows.
unsafe extern "C-unwind" fn statistics(
    root: *mut pg_sys::PlannerInfo,
    entry: *mut pg_sys::RangeTblEntry,
    attribute: i16,
    found: *mut pg_sys::VariableStatData,
) -> bool {
    // SAFETY: PostgreSQL passes valid arguments to the hook.
    unsafe {
        PREVIOUS_STATISTICS.is_some_and(|previous| previous(root, entry, attribute, found))
            || (attribute > 0
                && supply::may_apply(Tree::new(entry))
                && supply::for_column(Tree::new(root), Tree::new(entry), attribute, found))
    }
}

/// Does the same for the expressions of indexes.
unsafe extern "C-unwind" fn index_statistics(
    root: *mut pg_sys::PlannerInfo,
    index: pg_sys::Oid,
    attribute: i16,
    found: *mut pg_sys::VariableStatData,
) -> bool {
    // SAFETY: PostgreSQL passes valid arguments to the hook.
    unsafe {
        PREVIOUS_INDEX_STATISTICS.is_some_and(|previous| previous(root, index, attribute, found))
            || (real_tables::may_be_open() && supply::for_index(Tree::new(root), index, attribute, found))
    }
}

/// # Safety
/// As for [`super::install`].
pub unsafe fn install() {
    // SAFETY: libraries are being preloaded, so no hook is running.
    unsafe {
        for methods in [
            custom_path::scan_methods(),
            table::scan::custom_scan::methods(),
            union_recheck::methods(),
            heap_rows::sender::methods(),
        ] {
            pg_sys::RegisterCustomScanMethods(methods);
        }
        PREVIOUS_UPPER_PATHS = pg_sys::create_upper_paths_hook;
        pg_sys::create_upper_paths_hook = Some(upper_paths);
        planner::set_next(pg_sys::planner_hook);
        pg_sys::planner_hook = Some(on_statement);
        PREVIOUS_STATISTICS = pg_sys::get_relation_stats_hook;
        pg_sys::get_relation_stats_hook = Some(statistics);
        PREVIOUS_INDEX_STATISTICS = pg_sys::get_index_stats_hook;
        pg_sys::get_index_stats_hook = Some(index_statistics);
        PREVIOUS_INFO = pg_sys::get_relation_info_hook;
        pg_sys::get_relation_info_hook = Some(relation_info);
    }
    stay_last();
}
