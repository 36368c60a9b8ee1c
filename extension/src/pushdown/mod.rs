//! Query pushdown: runs entire queries in the engine.
//!
//! Before PostgreSQL plans a statement, its outermost shippable queries are translated to engine SQL ([`root`]). Such a
//! query is the statement itself, a subquery, a CTE or a branch of a set operation. It is replaced with a
//! [`placeholder`], for which [`custom_path`] plans the custom scan that [`scan`] executes.
//! The rules for what is shippable are in [`crate::deparse`].
//!
//! If a query that groups rows is not shippable as a whole, the engine does what it can of it ([`preaggregate`]).
//!
//! Rows of heap tables are sent along with the query, unless a plan without them is cheaper ([`fallback_plan`]).
//!
//! If the engine fails before the first row, PostgreSQL runs the query itself ([`fallback`]).

pub mod cursor;
pub mod custom_path;
mod fallback;
mod fallback_plan;
mod fallback_query;
pub mod generated;
pub mod heap_rows;
pub mod placeholder;
mod preaggregate;
pub mod raw_calls;
mod reasons;
mod root;
mod root_order;
mod scan;
mod search;
pub mod table_functions;

use coldfront_core::frame::FallbackCause;
use pgrx::{pg_guard, pg_sys};

use crate::{
    catalog::{extension_version, relocation},
    deparse::{heap, statement::Options, table_scan, time_travel},
    gucs,
    pg::{
        catalog, compat, node, planner,
        tree::{Tree, Walk},
        xact,
    },
    tier::{self, Tiered, aggregation, late_pruning},
};
use preaggregate::compares_columns;
use reasons::Reasons;
pub use reasons::reason_not_pushed_down;

/// The variants of a statement that the planner has to compare.
#[derive(Clone, Copy)]
pub struct Candidates {
    /// The statement with all shippable queries pushed down.
    pushed: *mut pg_sys::Query,
    /// A variant that sends no heap rows to the engine, or null if few are sent anyway.
    without_heaps: *mut pg_sys::Query,
    pass: Pass,
}

impl Candidates {
    /// Replaces the shippable queries in a statement.
    ///
    /// # Safety
    /// The arguments are those of the planner, which may modify `query`.
    pub unsafe fn new(query: *mut pg_sys::Query, options: i32, params: pg_sys::ParamListInfo) -> Self {
        let is_cursor = options & pg_sys::CURSOR_OPT_FAST_PLAN as i32 != 0;
        let mut pass = Pass { params, may_send_heaps: true, allows_fallible: true, is_cursor, ..Pass::default() };
        // SAFETY: the planner owns `query`, and `pass` outlives the call.
        let without_heaps = unsafe { replace(query, &raw mut pass) };
        Self { pushed: query, without_heaps, pass }
    }

    /// Plans the variant that is expected to run faster. An error leaves this function by a long jump.
    ///
    /// # Safety
    /// The arguments are those of the planner, and the long jump skips no Rust destructor.
    pub unsafe fn plan(self, text: *const std::ffi::c_char, options: i32) -> *mut pg_sys::PlannedStmt {
        // SAFETY: the two variants are separate trees, and each is planned at most once.
        unsafe {
            let Pass { params, heap_pages, joins_heaps, inlined_functions, reasons, .. } = self.pass;
            let planned = reasons.while_planning(|| {
                (!self.without_heaps.is_null())
                    .then(|| planner::call_next(self.without_heaps, text, options, params))
                    .filter(|local| fallback_plan::is_better(*local, heap_pages, joins_heaps))
                    .unwrap_or_else(|| planner::call_next(self.pushed, text, options, params))
            });
            (*planned).invalItems = pg_sys::list_concat((*planned).invalItems, inlined_functions);
            planned
        }
    }
}

/// Plans the query of a [`fallback`]. If its heap rows or its fallible expressions may be the cause, the other parts are
/// still pushed down. The new plan lacks those, so fallbacks do not nest indefinitely.
unsafe fn plan_fallback(
    query: *mut pg_sys::Query,
    text: *const std::ffi::c_char,
    params: pg_sys::ParamListInfo,
    cause: Option<FallbackCause>,
    was_fallible: bool,
) -> *mut pg_sys::PlannedStmt {
    // SAFETY: the query is a private copy. The boundary turns an ERROR of the planner into an unwinding panic.
    unsafe {
        let mut reasons = Reasons::default();
        if let Some(cause) = cause {
            reasons.record(query, &format!("a fallback with the cause {}", cause.label()));
            let lacks_heaps = cause == FallbackCause::HeapRows;
            if lacks_heaps || was_fallible {
                let mut pass = Pass {
                    params,
                    may_send_heaps: !lacks_heaps,
                    allows_fallible: lacks_heaps && was_fallible,
                    reasons,
                    ..Pass::default()
                };
                visit(query, &mut pass, Position::Top, false);
                reasons = pass.reasons;
            }
        }
        pg_sys::ffi::pg_guard_ffi_boundary(|| {
            let level = time_travel::begin(query);
            let planned = reasons.while_planning(|| planner::call_next(query, text, 0, params));
            time_travel::end(level);
            planned
        })
    }
}

/// One pass over a statement that replaces its shippable queries.
#[derive(Clone, Copy, Default)]
struct Pass {
    params: pg_sys::ParamListInfo,
    may_send_heaps: bool,
    allows_fallible: bool,
    /// Aggregations of tiered tables were left whole for the engine, and must be distributed if it cannot run them.
    has_whole_aggregations: bool,
    /// The statement should return its first rows quickly.
    is_cursor: bool,
    /// Pages of the heap tables whose rows the replaced queries send to the engine.
    heap_pages: u32,
    /// One of these queries joins them with other tables.
    joins_heaps: bool,
    /// One of these queries reads only a tiered table.
    sends_only_hot_rows: bool,
    /// The plan depends on these, although it does not call them.
    inlined_functions: *mut pg_sys::List,
    reasons: Reasons,
}

/// A cheap test of whether a query may read a foreign table. It needs no catalog access.
pub unsafe fn may_read_cold(query: *mut pg_sys::Query) -> bool {
    // SAFETY: `query` is a valid Query, and its range table holds RangeTblEntry nodes.
    unsafe {
        if (*query).hasSubLinks || !(*query).cteList.is_null() {
            return true;
        }
        let range_table = (*query).rtable;
        !range_table.is_null()
            && (0..(*range_table).length).any(|i| {
                let entry = pg_sys::list_nth(range_table, i).cast::<pg_sys::RangeTblEntry>();
                match (*entry).rtekind {
                    pg_sys::RTEKind::RTE_RELATION => (*entry).relkind as u8 == b'f',
                    pg_sys::RTEKind::RTE_SUBQUERY => may_read_cold((*entry).subquery),
                    _ => false,
                }
            })
    }
}

/// The position of a query in its statement.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Position {
    /// The statement itself.
    Top,
    /// A subquery that the planner does not pull up, such as one in an expression.
    SubSelect,
    /// The union of a table's tiers. If nothing above it is pushed down, it is cheaper to scan each tier separately.
    Tiers,
    /// A subquery in FROM or WITH. The planner may pull up a simple one to join its tables with others.
    From,
}

/// Replaces the shippable queries. If they send many heap rows, returns a variant that sends none; otherwise null.
#[pg_guard]
unsafe extern "C-unwind" fn replace(query: *mut pg_sys::Query, pass: *mut Pass) -> *mut pg_sys::Query {
    // SAFETY: the planner owns the tree.
    unsafe {
        // A writer should wait before it takes the snapshot with which it runs.
        let is_plain_read =
            (*query).commandType == pg_sys::CmdType::CMD_SELECT && !(*query).hasModifyingCTE && !(*query).hasForUpdate;
        if relocation::may_need_relocation() && !is_plain_read && reads_cold(query) {
            relocation::await_relocation();
        }
        if !xact::can_use_engine() || !reads_cold(query) {
            return std::ptr::null_mut();
        }
        let may_push = gucs::whole_queries() && !node::is_deep(query.cast());
        if may_push {
            tier::set_keys::move_all(query, |inner| reads_cold(inner));
        }
        if tier::may_read(query) {
            (*pass).has_whole_aggregations =
                may_push && gains_from_hot_rows(query) && !late_pruning::may_skip_any(query, (*pass).params);
            if !(*pass).has_whole_aggregations {
                aggregation::split_all(query);
            }
        }
        if !may_push {
            return std::ptr::null_mut();
        }
        let original = if reads(query, is_heap) { node::copy(query) } else { std::ptr::null_mut() };
        // Until the extension has been updated, a tiered table is a view whose hot rows only PostgreSQL can read.
        if !original.is_null() && extension_version::check().is_err() {
            return std::ptr::null_mut();
        }
        visit(query, &mut *pass, Position::Top, false);
        if original.is_null() || ((*pass).heap_pages <= heap::SMALL_HEAP_PAGES && !(*pass).sends_only_hot_rows) {
            return std::ptr::null_mut();
        }
        let mut local = Pass { may_send_heaps: false, reasons: Reasons::default(), ..*pass };
        visit(original, &mut local, Position::Top, false);
        (*pass).inlined_functions = local.inlined_functions;
        if (*pass).reasons.is_empty() {
            (*pass).reasons = local.reasons;
        }
        original
    }
}

/// Whether a query should be tried with whole aggregations of its tiered tables. That is the case if one has many groups, or
/// if the query reads other cold rows too, which the engine can join only with aggregates that it computes itself.
unsafe fn gains_from_hot_rows(query: *mut pg_sys::Query) -> bool {
    // SAFETY: only a copy of the valid query is modified.
    unsafe {
        let split = node::copy(query);
        aggregation::split_all(split) && (reads_cold_outside_split(split) || aggregation::has_large(query))
    }
}

fn is_cold(entry: &pg_sys::RangeTblEntry) -> bool {
    entry.relkind as u8 == b'f' && catalog::is_cold_schema(entry.relid)
}

/// Whether a cold table occurs anywhere in a query.
///
/// # Safety
/// `query` is a valid query tree.
pub unsafe fn reads_cold(query: *mut pg_sys::Query) -> bool {
    // SAFETY: the query is valid.
    unsafe { reads(query, is_cold) }
}

fn is_heap(entry: &pg_sys::RangeTblEntry) -> bool {
    matches!(entry.relkind as u8, b'r' | b'p')
}

/// Whether a relation of the wanted kind occurs anywhere in a statement.
unsafe fn reads(query: *mut pg_sys::Query, is_wanted: fn(&pg_sys::RangeTblEntry) -> bool) -> bool {
    // SAFETY: tags are checked before the casts.
    unsafe {
        node::walk(query.cast(), &mut |found, _| match node::cast::<pg_sys::Query>(found) {
            Some(inner) => {
                let is_one = |entry: *mut pg_sys::RangeTblEntry| {
                    (*entry).rtekind == pg_sys::RTEKind::RTE_RELATION && is_wanted(&*entry)
                };
                match node::members::<pg_sys::RangeTblEntry>((*inner).rtable).into_iter().any(is_one) {
                    true => node::Step::Found,
                    false => node::Step::Into,
                }
            }
            None => node::Step::Into,
        })
    }
}

/// Whether a query changes or locks rows, and may therefore recheck them with EvalPlanQual.
unsafe fn may_recheck(query: *mut pg_sys::Query) -> bool {
    // SAFETY: `query` is a valid Query that the planner owns.
    unsafe { (*query).commandType != pg_sys::CmdType::CMD_SELECT || !(*query).rowMarks.is_null() }
}

/// Whether a query reads cold rows other than through tiers that have their share of the work already.
unsafe fn reads_cold_outside_split(query: *mut pg_sys::Query) -> bool {
    let mut split = Vec::new();
    // SAFETY: the cast follows a check of the tag, and a range table holds entries.
    unsafe {
        node::walk(query.cast(), &mut |found, _| {
            let Some(inner) = node::cast::<pg_sys::Query>(found) else {
                return node::Step::Into;
            };
            if split.contains(&inner) {
                return node::Step::Past;
            }
            for entry in node::members::<pg_sys::RangeTblEntry>((*inner).rtable) {
                match (*entry).rtekind {
                    pg_sys::RTEKind::RTE_RELATION if is_cold(&*entry) => return node::Step::Found,
                    _ if has_both_tiers(entry) && tier::is_split((*entry).subquery) => split.push((*entry).subquery),
                    _ => {}
                }
            }
            node::Step::Into
        })
    }
}

unsafe fn has_both_tiers(entry: *mut pg_sys::RangeTblEntry) -> bool {
    // SAFETY: the subquery is read only if the entry has one.
    unsafe {
        (*entry).rtekind == pg_sys::RTEKind::RTE_SUBQUERY
            && (*entry).relkind as u8 == b'v'
            && !(*(*entry).subquery).setOperations.is_null()
            && Tiered::of((*entry).relid).is_some()
    }
}

/// Replaces a query, or the part of it that prepares its aggregation. Returns `None` if it is unchanged.
unsafe fn push_down(query: *mut pg_sys::Query, pass: &mut Pass, place: Position, is_fence: bool) -> Option<()> {
    // SAFETY: the planner owns the query, which is changed only after it has been translated.
    unsafe {
        let is_grouped = (*query).hasAggs || !(*query).groupClause.is_null();
        // The result of a fallible query is computed in full before its first row is returned.
        let is_read_fully = is_grouped
            || (*query).hasWindowFuncs
            || !((*query).distinctClause.is_null() && (*query).limitCount.is_null())
            || (place == Position::Top && !pass.is_cursor);
        let options = Options {
            params: pass.params,
            may_read_tiers: !is_fence,
            may_send_heaps: pass.may_send_heaps,
            allows_fallible: pass.allows_fallible && is_read_fully,
        };
        let whole = root::build(query, options).inspect_err(|why| pass.reasons.record(query, &why.0));
        let unfinished = match &whole {
            Ok(pushed) if pushed.keeps_distinct && !is_grouped => {
                Some("DISTINCT on an unsupported type or expression".to_owned())
            }
            Ok(_) => None,
            Err(why) => Some(why.0.clone()),
        };
        let divided =
            unfinished.as_ref().and_then(|_| preaggregate::divide(query, options)).and_then(|(upper, lower)| {
                Some((
                    upper,
                    lower,
                    root::PushedQuery {
                        unfinished,
                        ..root::build(lower, options).ok().filter(|pushed| !pushed.tables.is_empty())?
                    },
                ))
            });
        let (upper, lower, mut pushed) = match divided {
            Some(divided) => divided,
            None => (query, query, whole.ok().filter(|pushed| is_worthwhile(query, pushed, place))?),
        };
        // Without a condition of its own, the scan would contact the engine even if only hot rows are needed.
        if pushed.condition.is_none()
            && (pushed.sends_hot_rows || pushed.reads_tier)
            && late_pruning::may_skip_all(query, pass.params)
        {
            pass.reasons.record(query, "a condition that may exclude the cold tier");
            return None;
        }
        // The comparison with a local plan would miss the cost of many groups.
        if !(pass.has_whole_aggregations && pushed.heaps.len() == 1 && aggregation::has_large(query)) {
            let pages = pushed.heaps.iter().map(|heap| fallback_plan::pages_to_send(heap, pass.params));
            pass.heap_pages = pages.fold(pass.heap_pages, u32::saturating_add);
            pass.sends_only_hot_rows |= pushed.sources == 1 && pushed.sends_hot_rows;
        }
        heap_rows::costs::add_semi_joins(&mut pushed.heaps, &pushed.semi_joins, pass.params);
        pass.inlined_functions = pg_sys::list_concat(pass.inlined_functions, pushed.inlined_functions);
        pass.joins_heaps |= pushed.sources > 1 && !pushed.heaps.is_empty();
        // A subquery that stays in PostgreSQL may read cold tables itself.
        let mut context = (&raw mut *pass, is_fence);
        pushed.values.iter().for_each(|value| _ = sub_selects(*value, (&raw mut context).cast()));
        placeholder::replace_query(lower, pushed, is_fence && (place != Position::Top || lower != query));
        *query = *upper;
        Some(())
    }
}

/// Replaces the cold part of a statement that only filters a tiered table, if a foreign scan could not apply its conditions.
unsafe fn push_cold_filter(query: *mut pg_sys::Query, pass: &mut Pass) -> Option<()> {
    // SAFETY: the planner owns the query, which is changed only after the cold part of its copy has been replaced.
    unsafe {
        let (both, cold) = tier::filter_each_tier(query)?;
        // The statement reads all rows of that part.
        push_down(cold, pass, Position::Top, false)?;
        *query = *both;
        Some(())
    }
}

/// Replaces the query if it is shippable, and otherwise tries its subqueries. `is_fence` is set below a query that may
/// use EvalPlanQual. That needs copies of the rows, so the custom scan must remain a subquery.
unsafe fn visit(query: *mut pg_sys::Query, pass: &mut Pass, place: Position, is_fence: bool) {
    // SAFETY: the planner owns the tree, and tags are checked before the casts.
    unsafe {
        let is_fence = is_fence || may_recheck(query);
        let is_candidate = place != Position::Tiers && (*query).commandType == pg_sys::CmdType::CMD_SELECT;
        if pass.has_whole_aggregations && (is_fence || !pass.may_send_heaps || !gains_from_hot_rows(query)) {
            aggregation::split_all(query);
        }
        if is_candidate && reads_cold_outside_split(query) && push_down(query, pass, place, is_fence).is_some() {
            return;
        }
        if place == Position::Top && !is_fence && !pass.is_cursor && push_cold_filter(query, pass).is_some() {
            return;
        }
        if pass.has_whole_aggregations {
            aggregation::split(query);
        }
        // A branch of a set operation and the source of an INSERT are not joined with other tables.
        let prevents_pull_up = !(*query).setOperations.is_null() || (*query).commandType == pg_sys::CmdType::CMD_INSERT;
        let place = if prevents_pull_up { Position::SubSelect } else { Position::From };
        for entry in node::members::<pg_sys::RangeTblEntry>((*query).rtable) {
            if (*entry).rtekind == pg_sys::RTEKind::RTE_SUBQUERY && !(*entry).subquery.is_null() {
                visit((*entry).subquery, pass, if has_both_tiers(entry) { Position::Tiers } else { place }, is_fence);
            }
        }
        for with in node::members::<pg_sys::CommonTableExpr>((*query).cteList) {
            if let Some(inner) = node::cast::<pg_sys::Query>((*with).ctequery) {
                visit(inner, pass, Position::From, is_fence);
            }
        }
        if (*query).hasSubLinks {
            let flags = pg_sys::QTW_IGNORE_RT_SUBQUERIES | pg_sys::QTW_IGNORE_CTE_SUBQUERIES;
            let mut context = (&raw mut *pass, is_fence);
            pg_sys::query_tree_walker_impl(query, Some(sub_selects), (&raw mut context).cast(), flags as i32);
        }
    }
}

#[pg_guard]
unsafe extern "C-unwind" fn sub_selects(found: *mut pg_sys::Node, context: *mut std::ffi::c_void) -> bool {
    // SAFETY: tags are checked before the casts; the context is that of `visit`.
    unsafe {
        if found.is_null() {
            return false;
        }
        if let Some(query) = node::cast::<pg_sys::Query>(found) {
            let (pass, is_fence) = *context.cast::<(*mut Pass, bool)>();
            visit(query, &mut *pass, Position::SubSelect, is_fence);
            return false;
        }
        pg_sys::expression_tree_walker_impl(found, Some(sub_selects), context)
    }
}

/// Whether pushdown gains anything over foreign scans. It does not for a plain scan of one table, unless the conditions
/// contain computations, which a foreign scan leaves to PostgreSQL. Nor does it for a simple join in FROM, whose tables
/// the planner may prefer to join with others first.
unsafe fn is_worthwhile(query: *mut pg_sys::Query, pushed: &root::PushedQuery, place: Position) -> bool {
    // SAFETY: `query` is a valid Query that the planner owns.
    unsafe {
        let is_simple = !(*query).hasAggs
            && (*query).groupClause.is_null()
            && (*query).groupingSets.is_null()
            && (*query).distinctClause.is_null()
            && (*query).setOperations.is_null()
            && (*query).limitCount.is_null()
            && !(*query).hasWindowFuncs;
        if pushed.tables.is_empty() {
            return false;
        }
        if pushed.sources == 1
            && pushed.sends_hot_rows
            && (is_simple || !(*query).limitCount.is_null() && !pushed.is_blocking && !(*query).hasWindowFuncs)
        {
            return false;
        }
        match is_simple {
            true if place == Position::From => false,
            true => {
                pushed.sources > 1
                    || (pushed.sources == 1 && (pushed.is_fallible || !compares_columns((*query).jointree.cast())))
            }
            false => {
                pushed.sources > 0
                    && !(pushed.reads_tier && pushed.sources == 1 && !pushed.is_fallible && uses_plain_columns(query))
            }
        }
    }
}

/// Whether a query of one table only compares, groups and aggregates bare columns. A foreign scan of a cold tier can do
/// that too, and is cheaper if a parameter excludes that tier when the query runs.
unsafe fn uses_plain_columns(query: *mut pg_sys::Query) -> bool {
    // SAFETY: `query` is a valid Query that the planner owns.
    unsafe {
        let calls = Tree::new(query).target_list().own_nodes::<pg_sys::Aggref>();
        let mut arguments =
            calls.into_iter().flat_map(|call| node::members::<pg_sys::TargetEntry>(call.args().as_ptr()));
        let keys = compat::flatten_groups(node::copy(query))
            .map(|flat| node::members(pg_sys::get_sortgrouplist_exprs((*flat).groupClause, (*flat).targetList)));
        let is_column = |value| table_scan::bare_column(Tree::new(value)).is_some();
        arguments.all(|argument| is_column((*argument).expr.cast()))
            && keys.is_some_and(|keys| keys.into_iter().all(is_column))
            && (*query).havingQual.is_null()
            && (*query).distinctClause.is_null()
            && (*query).groupingSets.is_null()
            && compares_columns((*query).targetList.cast())
            && compares_columns((*query).jointree.cast())
    }
}
