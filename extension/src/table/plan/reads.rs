//! Replaces each real table that a statement only reads with a subquery on its foreign table, as the rewriter would for
//! a view. A tiered table becomes the union of its tiers ([`tier_expansion`]).
//!
//! Pushdown and parallel scans work on foreign tables. Without the replacement, `SELECT count(*) FROM events` would
//! fetch every cold row from the engine, only to count it in PostgreSQL. A subquery has no system columns and cannot be
//! locked, so a table stays as it is if the statement needs either.
//!
//! The replacement also hides the indexes on cold rows, which would turn a search for ten rows into a scan. [`expand`]
//! therefore runs twice. The first call leaves tiered tables alone, and other tables too if an index may fit. The
//! statement is then planned on trial, and the second call follows unless [`super::paths::short_plan`] accepts that
//! plan.

use pgrx::{
    pg_guard,
    pg_sys::{self},
};

use super::{
    paths::{early_stop, local_conditions, seeks, short_plan::Tables},
    policies, tier_expansion, virtual_columns,
};
use crate::{
    catalog::{real_tables, table_changes},
    deparse::{table_rows, whole_rows},
    error::OrRaise,
    gucs::{self, indexes::ForcedPlan},
    pg::{
        handles::{OpenRel, Rel},
        privilege,
        tree::{Builder, List, Params, Step, Tree, Walk},
    },
    scan::comparisons,
    table::{lake::Lake, restore, scan::lookups},
    tier::{self, Tiered, cold_partitions},
};

/// A table that is tiered by rows is not replaced above more nested subqueries than this.
const SUB_LINKS_MAX: u32 = 8;

#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Tiers {
    /// No table is left to replace.
    Replaced,
    /// Some tables have not been replaced yet, but the statement cannot be short.
    Left,
    /// Like [`Self::Left`], but the statement must first be planned to find the partitions that it reads, or a scan to keep.
    LeftForTrial,
    /// Some tables have not been replaced yet, and the statement should first be planned with them.
    MayBeShort,
}

/// A cheap test of whether a statement might use a tiered table.
pub fn may_have_partitioned_table(query: Tree<pg_sys::Query>) -> bool {
    query.has_sub_links()
        || !query.cte_list().is_empty()
        || query
            .rtable()
            .iter()
            .any(|entry| entry.relkind() == b'p' || entry.subquery().is_some_and(may_have_partitioned_table))
}

/// With `keeps_tiers`, the tables that a short plan could read are not replaced. The result tells whether any is left.
/// The tables that the trial has `indexed` are not replaced. Of the partitions that are tiered by rows, only those that it
/// lists are. If none of those is, and no table either, the result is [`Tiers::Left`].
#[pg_guard]
pub extern "C-unwind" fn expand(
    statement: Tree<pg_sys::Query>,
    options: i32,
    params: Params,
    keeps_tiers: bool,
    trial: Tables,
) -> Tiers {
    let is_cursor = options & pg_sys::CURSOR_OPT_FAST_PLAN as i32 != 0;
    let needs_open_stream = is_cursor && !early_stop::may_read_lazily();
    let (mut has_kept, mut has_foreign_table) = (false, false);
    let forced = gucs::indexes::forced_plan();
    let keeps_decoupled =
        keeps_tiers && !needs_open_stream && (gucs::indexes::serve_scans() || forced == ForcedPlan::Scan);
    let (mut has_decoupled, mut has_index, mut may_keep_scan) = (false, false, false);
    let (mut has_partitions, mut has_replaced) = (false, false);
    let mut union = |tiered: &Tiered| {
        has_kept |= keeps_tiers;
        (!keeps_tiers).then(|| tier_expansion::union(statement.builder(), tiered))
    };
    statement.walk(|found, _| {
        let Some(query) = found.downcast::<pg_sys::Query>() else { return Step::Into };
        let mut has_subquery = query.has_sub_links() || !query.cte_list().is_empty();
        for (entry, index) in query.rtable().iter().zip(1..) {
            has_subquery |= entry.subquery().is_some();
            has_foreign_table |= entry.relkind() == b'f';
            let is_inserted = query.command_type() == pg_sys::CmdType::CMD_INSERT && query.result_relation() == index;
            if entry.rtekind() != pg_sys::RTEKind::RTE_RELATION
                || !matches!(entry.relkind(), b'r' | b'p')
                || is_inserted
                || table_rows::has_only_hot_rows(entry)
            {
                continue;
            }
            let opened = OpenRel::table(entry.relid(), pg_sys::NoLock);
            let table = opened.get();
            let computed = || virtual_columns::Used::of(query, index, table);
            let is_among = |tables: List<pg_sys::Oid>| tables.iter().any(|table| table == entry.relid());
            // In `WHERE id IN (SELECT max(id) FROM t GROUP BY …)`, only the outer reference needs the index.
            let is_report =
                || is_among(trial.scanned) && tier::aggregation::is_aggregation(query) && query.outer_references() == 0;
            let is_wanted = || {
                (!is_among(trial.indexed) || is_report())
                    && computed().is_some()
                    && is_plain_read(query, entry, index)
                    && policies::can_be_moved(query, index, table)
                    && (query != statement || is_cursor || !is_lookup(query, index, table))
            };
            let rows = if real_tables::is_real(table) {
                restore::refuse_earlier_snapshot(entry.relid()).or_raise();
                let has_children = entry.inh() && table.class().relhassubclass;
                let lake = (!has_children && is_wanted()).then(|| Lake::of(table).or_raise()).flatten();
                match lake {
                    Some(lake) if lake.keeps_hot_rows => Tiered::of(lake.table).and_then(|tiered| {
                        if tier::reads_only_hot_rows(query, index, &tiered, params) {
                            table_rows::restrict_to_hot_rows(entry);
                            return None;
                        }
                        // Both tiers would get the subplans, which PostgreSQL's executor walks once for each reference.
                        if query.has_sub_links() && has_nested_sub_links(query.node(), SUB_LINKS_MAX) {
                            return None;
                        }
                        union(&tiered)
                    }),
                    Some(lake) if keeps_decoupled => {
                        // A sorted scan finds the first rows of a cursor without sorting the others, even without an index.
                        has_index = has_index
                            || early_stop::pages_through(statement, options)
                            || seeks::may_fit(&lake, statement, query, index);
                        may_keep_scan |=
                            local_conditions::may_apply(statement, query, &lake, table.descriptor().count() as i16);
                        has_decoupled = true;
                        None
                    }
                    lake => lake
                        .inspect(|_| has_foreign_table = true)
                        .and_then(|lake| cold_rows(query.builder(), table, &lake)),
                }
            } else if entry.relkind() == b'p' && !entry.inh() {
                // With ONLY, a partitioned table has no rows.
                None
            } else if let Some(tiered) = (entry.relkind() == b'p').then(|| Tiered::of(entry.relid())).flatten() {
                tiered.refuse_missed_restore().or_raise();
                let is_split = is_wanted() && !tier::reads_only_hot_rows(query, index, &tiered, params);
                is_split.then(|| union(&tiered)).flatten()
            } else if entry.relkind() == b'p' && cold_partitions::has_any(entry.relid()) && is_wanted() {
                has_partitions = true;
                tier_expansion::union_of_partitions(query.builder(), entry.relid(), trial.partitions)
            } else {
                None
            };
            if let Some(rows) = rows {
                let entry = computed().map_or(entry, |used| used.compute(query, entry, table));
                // SAFETY: the query has an output for each attribute of the table, and a plain read needs nothing else.
                unsafe {
                    policies::move_to_tiers(entry, index, rows);
                    table_rows::replace(entry, rows);
                }
                (has_subquery, has_replaced) = (true, true);
            }
        }
        whole_rows::protect(query);
        if has_subquery { Step::Into } else { Step::Past }
    });
    if !keeps_tiers {
        return if has_partitions && !has_replaced { Tiers::Left } else { Tiers::Replaced };
    }
    let left = if has_partitions || may_keep_scan { Tiers::LeftForTrial } else { Tiers::Left };
    match has_kept || has_decoupled || has_partitions {
        true if needs_open_stream || has_foreign_table || forced == ForcedPlan::Engine => left,
        true if has_decoupled && !has_index && forced != ForcedPlan::Scan => left,
        true => Tiers::MayBeShort,
        false => Tiers::Replaced,
    }
}

/// Whether subqueries in expressions are nested more than `levels` deep.
fn has_nested_sub_links(tree: Tree, levels: u32) -> bool {
    tree.walk(|found, _| match found.downcast::<pg_sys::SubLink>() {
        Some(link) if levels == 0 || has_nested_sub_links(link.subselect(), levels - 1) => Step::Found,
        Some(_) => Step::Past,
        None => Step::Into,
    })
}

/// Returns the query on the foreign table of an open real table.
fn cold_rows<'a>(build: Builder<'a>, table: Rel<'_>, lake: &Lake) -> Option<Tree<'a, pg_sys::Query>> {
    let rows = table_rows::query(build, table, lake.foreign_table)?;
    // The planner shows statistics to all operators only if this role may read them. The user may, in a plain read.
    rows.rteperminfos().at(0).set_check_as_user(table.class().relowner);
    if let Some(cutoff) = lake.cutoff {
        let key = rows.target_list().at(cutoff.key as usize - 1);
        // SAFETY: the query has an output for each attribute, so this one has the type of the key.
        let is_cold = unsafe { cutoff.condition(key.expr().copy(), true) };
        rows.set_where_clause(Some(is_cold.node()));
    }
    Some(rows)
}

/// Whether a query needs nothing of a table that a view would lack.
fn is_plain_read(query: Tree<pg_sys::Query>, entry: Tree<pg_sys::RangeTblEntry>, index: i32) -> bool {
    let is_current_of = |found: Tree| {
        found.downcast::<pg_sys::CurrentOfExpr>().is_some_and(|clause| clause.cvarno() == index as pg_sys::Index)
    };
    let uses_system_column = || {
        query.walk(|found, depth| match found.downcast::<pg_sys::Var>() {
            Some(var) if var.varno() == index && var.varlevelsup() + 1 == depth && var.varattno() < 0 => Step::Found,
            // The action of a rule has the WHERE CURRENT OF of its statement.
            None if depth == 1 && is_current_of(found) => Step::Found,
            _ => Step::Into,
        })
    };
    query.result_relation() != index
            && query.row_marks().iter().all(|mark| mark.rti() != index as pg_sys::Index)
            && entry.tablesample().is_none()
            && !table_changes::is_changing(entry.relid())
            && !uses_system_column()
            // The planner would deny access to the subquery in a message that calls the table a view.
            && !privilege::lacks_select(query, entry)
}

/// Whether a statement reads one row by its key, which the index may find in the heap part.
fn is_lookup(query: Tree<pg_sys::Query>, index: i32, table: Rel<'_>) -> bool {
    let index = index as pg_sys::Index;
    let mut conditions = query.where_clause().map_or(List::EMPTY, Tree::and_operands).to_vec();
    conditions.retain(|condition| comparisons::is_repeatable(*condition, index));
    query.join_items().exactly().is_some_and(|[only]| only.is::<pg_sys::RangeTblRef>())
        && lookups::find(table, index, &conditions).is_some()
}
