//! The planner hooks. [`plan`] lists the steps that the extension adds to planning.

use pgrx::pg_sys;

use crate::{
    catalog::real_tables,
    ddl::{identity, replication, shown_catalogs},
    deparse::{heap, time_travel},
    legacy::older_views,
    pg::{compat, node, planner},
    pushdown::{
        self, Candidates, cursor, custom_path, generated, heap_rows, placeholder, raw_calls,
        table_functions::{self, Inlined},
    },
    rollup,
    table::{
        self,
        plan::{
            paths::{
                short_plan::{self, ShortPlan, Verdict},
                sizes,
                statistics::{definitions, supply},
                union_recheck,
            },
            reads::Tiers,
        },
    },
    tier::route,
};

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

unsafe extern "C-unwind" fn plan(
    query: *mut pg_sys::Query,
    text: *const std::ffi::c_char,
    options: i32,
    params: pg_sys::ParamListInfo,
) -> *mut pg_sys::PlannedStmt {
    // SAFETY: the planner owns `query`, and no value here has a destructor that a long jump could skip.
    unsafe {
        stay_last();
        if crate::pg::replication::is_logical() && replication::may_list_tables(query) {
            replication::omit_own_tables(query);
        }
        let depends_on_role = shown_catalogs::may_apply(query) && shown_catalogs::apply(query);
        if older_views::may_be_written(query) {
            older_views::convert_targets(query);
        }
        // The steps below treat the body of a function in FROM like a subquery, and a past state of a table like the
        // table itself.
        let (inlined, level) = match time_travel::may_have_calls(query) {
            true => {
                raw_calls::prepare(query, params);
                (table_functions::inline(query, params, rollup::plan::reads_rollup), time_travel::begin(query))
            }
            false => (Inlined::NONE, 0),
        };
        // The view of a rollup has a sublink, which satisfies the second test. Its stored table can be a real table.
        let may_scan =
            || (*query).commandType != pg_sys::CmdType::CMD_INSERT || !(*(*query).jointree).fromlist.is_null();
        if rollup::registry::may_have_any()
            && (table::plan::reads::may_have_partitioned_table(query) || (real_tables::may_be_open() && may_scan()))
        {
            rollup::plan::defer_queries(query);
        }
        let may_have_real_table = real_tables::may_be_open() || table::plan::reads::may_have_partitioned_table(query);
        let relied_on = if may_have_real_table { generated::substitute(query) } else { std::ptr::null_mut() };
        let mut tiers = Tiers::Replaced;
        if may_have_real_table {
            table::system_columns::ctid_calls::prepare(query);
            // They also treat a real table that is only read like a view on its foreign table.
            tiers = table::plan::reads::expand(query, options, params, true, std::ptr::null_mut());
        }
        // 1. Apply OVERRIDING USER VALUE to the identity columns of views.
        identity::override_user_values(query);
        // 2. Unless the statement is short, replace its tables with their parts, and push work into the tiers.
        let scans = may_have_real_table.then(ShortPlan::expect);
        let trial = (tiers == Tiers::WorthAPlan).then(|| plan_as_it_is(query, text, options, params));
        let short = trial.as_ref().and_then(|(planned, verdict)| verdict.is_short.then_some(*planned));
        if tiers != Tiers::Replaced && short.is_none() {
            let indexed = trial.as_ref().map_or(std::ptr::null_mut(), |(_, verdict)| verdict.indexed_tables);
            table::plan::reads::expand(query, options, params, false, indexed);
        }
        let penalty = route::prepare(query, params);
        if may_have_real_table && options & pg_sys::CURSOR_OPT_FAST_PLAN as i32 != 0 {
            table::system_columns::cursor_places::add(query);
        }
        let planned = if let Some(short) = short {
            short
        } else if pushdown::may_read_cold(query) {
            // This has to look at the statement before pushdown and planning modify it.
            let may_scroll = cursor::is_undecided(options) && cursor::would_scroll_on_heap(query);
            // 3. Replace the queries that the engine can run with custom scans.
            let candidates = Candidates::new(query, options, params);
            // 4. Let PostgreSQL plan the rest. It reads the remaining cold tables through the foreign data wrapper.
            let planned = candidates.plan(text, options);
            // 5. Make a cursor scrollable if it would be on heap tables.
            if may_scroll {
                cursor::allow_scrolling(planned);
            }
            planned
        } else {
            planner::call_next(query, text, options, params)
        };
        if let Some(scans) = scans.filter(|_| trial.is_none() || short.is_some()) {
            scans.price_page(planned);
        }
        (*(*planned).planTree).total_cost += penalty;
        // A pushed-down query only guesses its rows, whereas the other plan has estimated them.
        if let Some((other, _)) = &trial {
            (*(*planned).planTree).plan_rows = (*(**other).planTree).plan_rows;
        }
        // The verdict may change soon, as it does when an index has been built.
        (*planned).transientPlan |= trial.as_ref().is_some_and(|(planned, _)| (**planned).transientPlan);
        (*planned).dependsOnRole |= depends_on_role;
        inlined.add_dependencies(planned);
        if !relied_on.is_null() {
            generated::add_dependencies(planned, relied_on);
        }
        time_travel::end(level);
        planned
    }
}

unsafe fn plan_as_it_is(
    query: *mut pg_sys::Query,
    text: *const std::ffi::c_char,
    options: i32,
    params: pg_sys::ParamListInfo,
) -> (*mut pg_sys::PlannedStmt, Verdict) {
    #[pgrx::pg_guard]
    unsafe extern "C-unwind" fn copy(query: *mut pg_sys::Query) -> *mut pg_sys::Query {
        // SAFETY: the query is valid.
        unsafe { node::copy(query) }
    }
    let short = ShortPlan::expect();
    // SAFETY: the planner gets a copy, and no value here has a destructor that a long jump could skip.
    unsafe {
        let planned = planner::call_next(copy(query), text, options, params);
        (planned, short_plan::judge(short, planned))
    }
}

fn is_table(entry: &pg_sys::RangeTblEntry) -> bool {
    entry.rtekind == pg_sys::RTEKind::RTE_RELATION && entry.relkind as u8 == b'r' && !entry.inh
}

fn is_installed(instance: PathsHook) -> bool {
    // SAFETY: a backend has a single thread.
    unsafe { pg_sys::set_rel_pathlist_hook }.is_some_and(|hook| std::ptr::fn_addr_eq(hook, instance))
}

/// Installs [`paths`] again if a library that was loaded later has put its own hook in front. That hook could otherwise
/// restore the paths that miss cold rows, as pg_hint_plan does for a scan hint.
fn stay_last() {
    // SAFETY: a backend has a single thread.
    unsafe {
        let next = INSTALLED_PATHS;
        if next < PATHS.len() && !PATHS.into_iter().any(is_installed) {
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
        if INSTANCE + 1 < INSTALLED_PATHS && !is_installed(PATHS[INSTANCE]) {
            return;
        }
        if placeholder::is_pushed_query(&*entry) {
            custom_path::replace_paths(root, rel, entry);
        } else if (*entry).rtekind == pg_sys::RTEKind::RTE_FUNCTION {
            raw_calls::push_conditions(root, rel, entry);
            rollup::plan::pass_conditions(rel, entry);
        } else if real_tables::may_be_open() && is_table(&*entry) {
            table::plan::paths::replace(root, rel, entry);
        } else if union_recheck::may_be_needed(&*root, &*entry) {
            union_recheck::cover_paths(rel, entry);
        }
        if definitions::may_need_preparation(&*rel, &*entry) {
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
        if stage == pg_sys::UpperRelationKind::UPPERREL_FINAL
            && (*root).query_level > 1
            && heap::is_sent(&*(*root).parse)
        {
            heap_rows::parallel_path::add(root, output);
        }
    }
}

/// Keeps the planner from assuming that a past state satisfies NOT NULL constraints, which may be newer, and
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
        let entry = *(*root).simple_rte_array.add((*rel).relid as usize);
        if rollup::access::has_statistics(relation) {
            rollup::access::filter_statistics(root, relation, rel);
        } else if rollup::registry::may_have_any() {
            rollup::access::check_entry((*root).parse, entry);
        }
        if time_travel::point(entry).is_some() {
            compat::forget_not_null(&mut *rel);
        } else if real_tables::may_be_open() && is_table(&*entry) {
            sizes::add_cold_rows(root, relation, rel);
        } else if (*entry).relkind as u8 == b'f' {
            definitions::lend_to_foreign_table(relation, rel);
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
            || (attribute > 0 && supply::may_apply(&*entry) && supply::for_column(root, entry, attribute, found))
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
            || (real_tables::may_be_open() && supply::for_index(root, index, attribute, found))
    }
}

pub fn install() {
    // SAFETY: this runs once in the single-threaded postmaster, while libraries are preloaded.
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
        pg_sys::planner_hook = Some(plan);
        PREVIOUS_STATISTICS = pg_sys::get_relation_stats_hook;
        pg_sys::get_relation_stats_hook = Some(statistics);
        PREVIOUS_INDEX_STATISTICS = pg_sys::get_index_stats_hook;
        pg_sys::get_index_stats_hook = Some(index_statistics);
        PREVIOUS_INFO = pg_sys::get_relation_info_hook;
        pg_sys::get_relation_info_hook = Some(relation_info);
    }
    stay_last();
}
