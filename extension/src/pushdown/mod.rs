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
mod dependent_keys;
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
    catalog::{installation, relocation},
    deparse::{
        constants::is_known,
        correlation::is_correlated,
        heap, joins,
        statement::{self, Options},
        table_rows, table_scan, time_travel,
    },
    gucs,
    pg::{
        catalog, planner, subxact,
        tree::{Kind, List, Params, Step, Tree, Walk},
        xact,
    },
    tier::{self, Tiered, aggregation, bounds, cold_partitions, late_pruning},
};
use preaggregate::compares_columns;
use reasons::Reasons;
pub use reasons::reason_not_pushed_down;

/// The variants of a statement that the planner has to compare.
#[derive(Clone, Copy)]
pub struct Candidates<'a> {
    /// The statement with all shippable queries pushed down.
    pushed: Tree<'a, pg_sys::Query>,
    /// A variant that sends no heap rows to the engine, unless few are sent anyway.
    without_heaps: Option<Tree<'a, pg_sys::Query>>,
    pass: Pass<'a>,
}

impl<'a> Candidates<'a> {
    /// Replaces the shippable queries in a statement, except those that read one of the `indexed` tables.
    pub fn new(
        query: Tree<'a, pg_sys::Query>,
        options: i32,
        params: Params<'a>,
        indexed: List<'a, pg_sys::Oid>,
        has_many_hot_rows: bool,
    ) -> Self {
        let is_cursor = options & pg_sys::CURSOR_OPT_FAST_PLAN as i32 != 0;
        let mut pass = Pass {
            params,
            may_send_heaps: true,
            allows_fallible: true,
            is_cursor,
            indexed,
            has_many_hot_rows,
            ..Pass::default()
        };
        let without_heaps = replace(query, &mut pass);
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
                self.without_heaps
                    .map(|query| planner::call_next(query.as_ptr(), text, options, params.as_ptr()))
                    .filter(|local| fallback_plan::is_better(Tree::new(*local), heap_pages, joins_heaps))
                    .unwrap_or_else(|| planner::call_next(self.pushed.as_ptr(), text, options, params.as_ptr()))
            });
            (*planned).invalItems = pg_sys::list_concat((*planned).invalItems, inlined_functions.as_ptr());
            planned
        }
    }
}

/// Plans the query of a [`fallback`]. If its heap rows or its fallible expressions may be the cause, the other parts are
/// still pushed down, and so is the cold part of an aggregation of both tiers. The new plan lacks those, so fallbacks do not
/// nest indefinitely.
unsafe fn plan_fallback(
    query: Tree<pg_sys::Query>,
    text: *const std::ffi::c_char,
    params: Params,
    cause: Option<FallbackCause>,
    was_fallible: bool,
) -> *mut pg_sys::PlannedStmt {
    let mut reasons = Reasons::default();
    if let Some(cause) = cause {
        reasons.record(query, &format!("a fallback with the cause {}", cause.label()));
        let lacks_heaps = cause == FallbackCause::HeapRows;
        if aggregation::split_all(query) || lacks_heaps || was_fallible {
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
    // SAFETY: the query is a private copy. The boundary turns an ERROR of the planner into an unwinding panic.
    unsafe {
        pg_sys::ffi::pg_guard_ffi_boundary(|| {
            let level = time_travel::begin(query);
            let planned = reasons.while_planning(|| planner::call_next(query.as_ptr(), text, 0, params.as_ptr()));
            time_travel::end(level);
            planned
        })
    }
}

/// One pass over a statement that replaces its shippable queries.
#[derive(Clone, Copy, Default)]
struct Pass<'a> {
    params: Params<'a>,
    may_send_heaps: bool,
    allows_fallible: bool,
    /// Aggregations of tiered tables were left whole for the engine, and must be distributed if it cannot run them.
    has_whole_aggregations: bool,
    /// The trial has found so many hot rows that sending them is faster than aggregating them in PostgreSQL.
    has_many_hot_rows: bool,
    /// The tables whose indexes have proved useful in the trial. A LIMIT or a join may be the reason, and sending such a table
    /// would then fetch all its cold rows from the engine, only to return them there.
    indexed: List<'a, pg_sys::Oid>,
    /// The statement should return its first rows quickly.
    is_cursor: bool,
    /// It may need only the first rows of one of its queries.
    may_stop_early: bool,
    /// Pages of the heap tables whose rows the replaced queries send to the engine.
    heap_pages: u32,
    /// One of these queries joins them with other tables.
    joins_heaps: bool,
    /// One of these queries reads only a tiered table.
    sends_only_hot_rows: bool,
    /// The plan depends on these, although it does not call them.
    inlined_functions: List<'a, pg_sys::PlanInvalItem>,
    reasons: Reasons<'a>,
}

/// A cheap test of whether a query may read a foreign table. It needs no catalog access.
pub fn may_read_cold(query: Tree<pg_sys::Query>) -> bool {
    query.has_sub_links()
        || !query.cte_list().is_empty()
        || query.rtable().iter().any(|entry| match entry.rtekind() {
            pg_sys::RTEKind::RTE_RELATION => entry.relkind() == b'f',
            pg_sys::RTEKind::RTE_SUBQUERY => entry.subquery().is_some_and(may_read_cold),
            _ => false,
        })
}

/// The position of a query in its statement.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Position {
    /// The statement itself, or the source of an INSERT.
    Top,
    /// A subquery that the planner does not pull up, such as one in an expression.
    SubSelect,
    /// The union of a table's tiers. If nothing above it is pushed down, it is cheaper to scan each tier separately.
    Tiers,
    /// A subquery in FROM or WITH. The planner may pull up a simple one to join its tables with others.
    From,
}

/// Replaces the shippable queries. If they send many heap rows, returns a variant that sends none.
#[pg_guard]
extern "C-unwind" fn replace<'a>(
    query: Tree<'a, pg_sys::Query>,
    pass: &mut Pass<'a>,
) -> Option<Tree<'a, pg_sys::Query>> {
    // A writer should wait before it takes the snapshot with which it runs.
    let is_plain_read =
        query.command_type() == pg_sys::CmdType::CMD_SELECT && !query.has_modifying_cte() && !query.has_for_update();
    if relocation::may_need_relocation() && !is_plain_read && reads_cold(query) {
        relocation::await_relocation();
    }
    if !xact::can_use_engine() || !reads_cold(query) {
        return None;
    }
    let may_push = gucs::whole_queries() && !query.is_deep();
    if may_push {
        dependent_keys::add_all(query, reads_cold);
        tier::set_keys::move_all(query, reads_cold);
    }
    if tier::may_read(query) {
        pass.has_whole_aggregations =
            may_push && gains_from_hot_rows(query, pass) && !late_pruning::may_skip_any(query, pass.params);
        if !pass.has_whole_aggregations {
            aggregation::split_all(query);
        }
    }
    if !may_push {
        return None;
    }
    pass.may_stop_early = pass.is_cursor || may_stop_early(query);
    let original = reads(query, is_heap).then(|| query.copy());
    // Until the extension has been updated, a tiered table is a view whose hot rows only PostgreSQL can read.
    if original.is_some() && installation::check_version().is_err() {
        return None;
    }
    visit(query, pass, Position::Top, false);
    let original = original.filter(|_| pass.heap_pages > heap::SMALL_HEAP_PAGES || pass.sends_only_hot_rows)?;
    let mut local = Pass { may_send_heaps: false, reasons: Reasons::default(), ..*pass };
    visit(original, &mut local, Position::Top, false);
    pass.inlined_functions = local.inlined_functions;
    if pass.reasons.is_empty() {
        pass.reasons = local.reasons;
    }
    Some(original)
}

/// Whether a query should be tried with whole aggregations of its tiered tables.
fn gains_from_hot_rows(query: Tree<pg_sys::Query>, pass: &Pass) -> bool {
    aggregates_many_hot_rows(query, pass) || needs_hot_rows(query)
}

fn aggregates_many_hot_rows(query: Tree<pg_sys::Query>, pass: &Pass) -> bool {
    pass.has_many_hot_rows && aggregation::reads_each_row(query)
}

/// Whether an aggregation of a tiered table has many groups, or the query reads other cold rows too, which the engine can join
/// only with aggregates that it computes itself.
fn needs_hot_rows(query: Tree<pg_sys::Query>) -> bool {
    let split = query.copy();
    aggregation::split_all(split) && (reads_cold_outside_split(split) || aggregation::has_large(query))
}

fn is_cold(entry: Tree<pg_sys::RangeTblEntry>) -> bool {
    entry.relkind() == b'f' && catalog::is_cold_schema(entry.relid())
}

/// Whether a cold table occurs anywhere in a query.
pub fn reads_cold(query: Tree<pg_sys::Query>) -> bool {
    reads(query, is_cold)
}

fn is_heap(entry: Tree<pg_sys::RangeTblEntry>) -> bool {
    matches!(entry.relkind(), b'r' | b'p' | b'm')
}

/// Whether a relation of the wanted kind occurs anywhere in a statement.
fn reads(query: Tree<pg_sys::Query>, is_wanted: fn(Tree<pg_sys::RangeTblEntry>) -> bool) -> bool {
    query.has_query(|inner| {
        inner.rtable().iter().any(|entry| entry.rtekind() == pg_sys::RTEKind::RTE_RELATION && is_wanted(entry))
    })
}

/// Whether LIMIT or EXISTS occurs anywhere in a statement.
fn may_stop_early(query: Tree<pg_sys::Query>) -> bool {
    query.has_node(|found| match found.kind() {
        Kind::Query(inner) => inner.limit_count().is_some(),
        Kind::SubLink(link) => link.sub_link_type() == pg_sys::SubLinkType::EXISTS_SUBLINK,
        _ => false,
    })
}

/// Whether a query changes or locks rows that it has read, and may therefore recheck them with EvalPlanQual.
fn may_recheck(query: Tree<pg_sys::Query>) -> bool {
    ![pg_sys::CmdType::CMD_SELECT, pg_sys::CmdType::CMD_INSERT].contains(&query.command_type())
        || !query.row_marks().is_empty()
}

/// Whether a query combines rows. EvalPlanQual then gets a copy of its result row even on heap tables, or runs all of it again
/// if it is in an expression. It never rechecks the rows of its tables.
fn combines_rows(query: Tree<pg_sys::Query>) -> bool {
    aggregation::is_aggregation(query) || query.has_window_funcs()
}

/// Whether a query reads cold rows other than through tiers that have their share of the work already.
fn reads_cold_outside_split(query: Tree<pg_sys::Query>) -> bool {
    let mut split = Vec::new();
    query.walk(|found, _| {
        let Some(inner) = found.downcast::<pg_sys::Query>() else {
            return Step::Into;
        };
        if split.contains(&inner) {
            return Step::Past;
        }
        for entry in inner.rtable() {
            match entry.rtekind() {
                pg_sys::RTEKind::RTE_RELATION if is_cold(entry) => return Step::Found,
                _ if has_both_tiers(entry) && tier::is_split(entry.expect_subquery()) => {
                    split.push(entry.expect_subquery())
                }
                _ => {}
            }
        }
        Step::Into
    })
}

fn has_both_tiers(entry: Tree<pg_sys::RangeTblEntry>) -> bool {
    entry.rtekind() == pg_sys::RTEKind::RTE_SUBQUERY
        && entry.relkind() == b'v'
        && entry.expect_subquery().set_operations().is_some()
        && Tiered::of_entry(entry).is_some()
}

/// Replaces a query, or the part of it that prepares its aggregation. Returns `None` if it is unchanged.
fn push_down<'a>(query: Tree<'a, pg_sys::Query>, pass: &mut Pass<'a>, place: Position, is_fence: bool) -> Option<()> {
    // ORMs send such a query to learn the columns. PostgreSQL runs none of its subqueries, not even those of policies.
    if table_rows::has_policies(query) && has_false_condition(query) {
        return None;
    }
    let is_grouped = query.has_aggs() || !query.group_clause().is_empty();
    // The result of a fallible query is computed in full before its first row is returned.
    let is_read_fully = statement::is_computed_fully(query) || (place == Position::Top && !pass.is_cursor);
    let options = Options {
        params: pass.params,
        may_read_tiers: !is_fence || combines_rows(query),
        may_send_heaps: pass.may_send_heaps,
        allows_fallible: pass.allows_fallible && is_read_fully,
        is_streamed: pass.may_stop_early && !is_read_fully && query.sort_clause().is_empty() && !is_correlated(query),
    };
    let whole = root::build(query, options).inspect_err(|why| pass.reasons.record(query, &why.0));
    let unfinished = match &whole {
        Ok(pushed) if pushed.keeps_distinct && !is_grouped => {
            Some("DISTINCT on an unsupported type or expression".to_owned())
        }
        Ok(_) => None,
        Err(why) => Some(why.0.clone()),
    };
    let divided = unfinished.as_ref().and_then(|_| preaggregate::divide(query, options)).and_then(|(upper, lower)| {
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
    if pushed.heaps.iter().any(|heap| !heap.is_hot_tier() && pass.indexed.iter().any(|table| table == heap.relation)) {
        pass.reasons.record(query, "another table that is read through an index");
        return None;
    }
    // Without a condition of its own, the scan would contact the engine even if only hot rows are needed.
    if pushed.condition.is_none()
        && (pushed.sends_hot_rows || pushed.reads_tier)
        && late_pruning::may_skip_all(query, pass.params)
    {
        pass.reasons.record(query, "a condition that may exclude the cold tier");
        return None;
    }
    let hot_tiers = Vec::from_iter(pushed.heaps.iter().filter(|heap| heap.is_in_union));
    let has_many_hot_rows = pass.has_whole_aggregations && aggregates_many_hot_rows(query, pass);
    let are_cheap = has_many_hot_rows && hot_tiers.iter().all(|heap| heap_rows::costs::is_cheap(heap, pass.params));
    if has_many_hot_rows && !are_cheap && aggregation::is_divisible(query) && !needs_hot_rows(query) {
        return None;
    }
    // The comparison with a local plan would miss the cost of many groups, and that of PostgreSQL's work on the hot rows.
    let is_hot_tier_settled = are_cheap && hot_tiers.len() == 1;
    if is_hot_tier_settled || !(pass.has_whole_aggregations && pushed.heaps.len() == 1 && aggregation::has_large(query))
    {
        let open = pushed.heaps.iter().filter(|heap| !(is_hot_tier_settled && heap.is_in_union));
        let pages = open.map(|heap| fallback_plan::pages_to_send(heap, pass.params));
        pass.heap_pages = pages.fold(pass.heap_pages, u32::saturating_add);
        pass.sends_only_hot_rows |= pushed.sources == 1 && pushed.sends_hot_rows && !is_hot_tier_settled;
    }
    heap_rows::costs::add_semi_joins(&mut pushed, pass.params);
    let inlined = pass.inlined_functions.into_iter().chain(pushed.inlined_functions);
    pass.inlined_functions = query.builder().list(inlined);
    pass.joins_heaps |= pushed.sources > 1 && !pushed.heaps.is_empty();
    // A subquery that stays in PostgreSQL may read cold tables itself.
    pushed.values.iter().for_each(|value| visit_sub_selects(*value, pass, is_fence));
    // SAFETY: `pushed` was built from the lower query, and the upper one has the outputs of the original.
    unsafe {
        placeholder::replace_query(lower, pushed, is_fence && (place != Position::Top || lower != query));
        *query.as_ptr() = *upper.as_ptr();
    }
    Some(())
}

fn has_false_condition(query: Tree<pg_sys::Query>) -> bool {
    let is_false = |constant: Tree| subxact::attempt(|| constant.folded(None)).is_some_and(bounds::is_not_true);
    joins::conjuncts(query.where_clause()).into_iter().any(|condition| is_known(condition) && is_false(condition))
}

/// Replaces the cold part of a statement that only filters a tiered table, if a foreign scan could not apply its conditions.
fn push_cold_filter<'a>(query: Tree<'a, pg_sys::Query>, pass: &mut Pass<'a>) -> Option<()> {
    let (both, cold) = tier::filter_each_tier(query)?;
    // The statement reads all rows of that part.
    push_down(cold, pass, Position::Top, false)?;
    // SAFETY: the copy has the outputs of the original.
    unsafe { *query.as_ptr() = *both.as_ptr() };
    Some(())
}

/// Replaces the query if it is shippable, and otherwise tries its subqueries. `is_fence` is set below a query that may
/// use EvalPlanQual. That needs copies of the rows, so the custom scan must remain a subquery.
fn visit<'a>(query: Tree<'a, pg_sys::Query>, pass: &mut Pass<'a>, place: Position, is_fence: bool) {
    let is_fence = is_fence || may_recheck(query);
    let is_candidate = place != Position::Tiers && query.command_type() == pg_sys::CmdType::CMD_SELECT;
    if pass.has_whole_aggregations && (!pass.may_send_heaps || !gains_from_hot_rows(query, pass)) {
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
    let is_insert = query.command_type() == pg_sys::CmdType::CMD_INSERT;
    let place = match is_insert || query.set_operations().is_some() {
        // A rule can add tables and conditions to an INSERT, which then does not read all rows of its source.
        true if is_insert && !is_fence && query.join_items().len() == 1 && query.where_clause().is_none() => {
            Position::Top
        }
        true => Position::SubSelect,
        false => Position::From,
    };
    for entry in query.rtable() {
        // By themselves, the cold tiers of partitions would be pushed down without the conditions of this query.
        if entry.rtekind() == pg_sys::RTEKind::RTE_SUBQUERY
            && !cold_partitions::are_read_by(entry)
            && let Some(inner) = entry.subquery()
        {
            visit(inner, pass, if has_both_tiers(entry) { Position::Tiers } else { place }, is_fence);
        }
    }
    // PostgreSQL may inline a WITH query into any query below this one.
    let fences_with = is_fence || (!query.cte_list().is_empty() && query.has_query(may_recheck));
    for with in query.cte_list() {
        if let Some(inner) = with.ctequery().downcast::<pg_sys::Query>() {
            visit(inner, pass, Position::From, fences_with);
        }
    }
    if query.has_sub_links() {
        visit_sub_selects(query.node(), pass, is_fence);
    }
}

/// Visits the subqueries in an expression, or in the expressions of a query.
fn visit_sub_selects<'a>(tree: Tree<'a>, pass: &mut Pass<'a>, is_fence: bool) {
    let mut linked = Vec::new();
    tree.walk(|found, _| match found.kind() {
        Kind::SubLink(link) => {
            linked.push(link.subselect());
            Step::Into
        }
        Kind::Query(query) if found != tree => {
            if linked.contains(&found) {
                visit(query, pass, Position::SubSelect, is_fence);
            }
            Step::Past
        }
        _ => Step::Into,
    });
}

/// Whether pushdown gains anything over foreign scans. It does not for a plain scan of one table, unless the conditions
/// contain computations, which a foreign scan leaves to PostgreSQL. Nor does it for a simple join in FROM, whose tables
/// the planner may prefer to join with others first.
fn is_worthwhile(query: Tree<pg_sys::Query>, pushed: &root::PushedQuery, place: Position) -> bool {
    let is_simple = !query.has_aggs()
        && query.group_clause().is_empty()
        && query.grouping_sets().is_empty()
        && query.distinct_clause().is_empty()
        && query.set_operations().is_none()
        && query.limit_count().is_none()
        && !query.has_window_funcs();
    if pushed.tables.is_empty() {
        return false;
    }
    if pushed.sources == 1
        && pushed.sends_hot_rows
        && (is_simple || query.limit_count().is_some() && !pushed.is_blocking && !query.has_window_funcs())
    {
        return false;
    }
    // Under row security, a foreign scan takes only plain and leakproof comparisons.
    let has_other_condition = |inner: Tree<pg_sys::Query>| {
        let mut policies = inner.rtable().iter().flat_map(|entry| entry.security_quals().iter().flatten());
        policies.any(|policy| policy.leaks_columns() || !compares_columns(policy))
            || inner.where_clause().is_some_and(Tree::leaks_columns)
    };
    let exceeds_scan = pushed.is_fallible || (table_rows::has_policies(query) && query.has_query(has_other_condition));
    match is_simple {
        true if place == Position::From => false,
        true => pushed.sources > 1 || (pushed.sources == 1 && (exceeds_scan || !compares_columns(query.jointree()))),
        false => {
            let reads_one_tier = pushed.reads_tier && pushed.sources == 1 && pushed.tables.len() == 1;
            pushed.sources > 0 && !(reads_one_tier && !exceeds_scan && uses_plain_columns(query))
        }
    }
}

/// Whether a query of one table only compares, groups and aggregates bare columns. A foreign scan of a cold tier can do
/// that too, and is cheaper if a parameter excludes that tier when the query runs.
fn uses_plain_columns(query: Tree<pg_sys::Query>) -> bool {
    let calls = query.target_list().own_nodes::<pg_sys::Aggref>();
    let mut arguments = calls.into_iter().flat_map(|call| call.args());
    let is_column = |entry: Tree<pg_sys::TargetEntry>| table_scan::bare_column(entry.expr()).is_some();
    let has_plain_keys =
        |flat: Tree<pg_sys::Query>| flat.group_clause().iter().all(|key| is_column(key.target_in(flat.target_list())));
    arguments.all(is_column)
        && query.copy().flatten_groups().is_some_and(has_plain_keys)
        && query.having_qual().is_none()
        && query.distinct_clause().is_empty()
        && query.grouping_sets().is_empty()
        && compares_columns(query.target_list())
        && compares_columns(query.jointree())
}
