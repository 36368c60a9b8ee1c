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
    pg_sys::{self, NodeTag as Tag},
};

use super::{paths::seeks, tier_expansion};
use crate::{
    catalog::{real_tables, table_changes},
    deparse::{table_rows, whole_rows},
    error::OrRaise,
    gucs::{self, indexes::ForcedPlan},
    pg::{
        node::{self, Step},
        privilege,
    },
    table::{
        lake::Lake,
        restore,
        scan::{comparisons, lookups},
    },
    tier::{self, Tiered},
};

#[repr(C)]
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Tiers {
    /// No table is left to replace.
    Replaced,
    /// Some tables have not been replaced yet, but the statement cannot be short.
    Left,
    /// Some tables have not been replaced yet, and the statement should first be planned with them.
    MayBeShort,
}

/// A cheap test of whether a statement might use a tiered table.
///
/// # Safety
/// `query` is a valid query tree.
pub unsafe fn may_have_partitioned_table(query: *mut pg_sys::Query) -> bool {
    // SAFETY: the range table is NIL or a list of entries.
    unsafe {
        let entries = (*query).rtable;
        (*query).hasSubLinks
            || !(*query).cteList.is_null()
            || (0..entries.as_ref().map_or(0, |list| list.length) as usize).any(|at| {
                let entry = &*(*(*entries).elements.add(at)).ptr_value.cast::<pg_sys::RangeTblEntry>();
                entry.relkind as u8 == b'p' || (!entry.subquery.is_null() && may_have_partitioned_table(entry.subquery))
            })
    }
}

/// With `keeps_tiers`, the tables that a short plan could read are not replaced. The result tells whether any is left.
/// The tables whose OIDs are in `indexed` are never replaced.
#[pg_guard]
pub unsafe extern "C-unwind" fn expand(
    statement: *mut pg_sys::Query,
    options: i32,
    params: pg_sys::ParamListInfo,
    keeps_tiers: bool,
    indexed: *mut pg_sys::List,
) -> Tiers {
    let is_cursor = options & pg_sys::CURSOR_OPT_FAST_PLAN as i32 != 0;
    let (mut has_kept, mut has_foreign_table) = (false, false);
    let forced = gucs::indexes::forced_plan();
    let keeps_decoupled = keeps_tiers && !is_cursor && (gucs::indexes::serve_scans() || forced == ForcedPlan::Scan);
    let (mut has_decoupled, mut has_index) = (false, false);
    let mut union = |tiered: &Tiered| {
        has_kept |= keeps_tiers;
        (!keeps_tiers).then(|| tier_expansion::union(tiered))
    };
    // SAFETY: the planner owns the tree, and its relations are locked.
    unsafe {
        node::walk(statement.cast(), &mut |found, _| {
            let Some(query) = node::cast::<pg_sys::Query>(found) else { return Step::Into };
            let mut has_subquery = (*query).hasSubLinks || !(*query).cteList.is_null();
            for (entry, index) in node::members::<pg_sys::RangeTblEntry>((*query).rtable).into_iter().zip(1..) {
                has_subquery |= !(*entry).subquery.is_null();
                has_foreign_table |= (*entry).relkind as u8 == b'f';
                let is_inserted =
                    (*query).commandType == pg_sys::CmdType::CMD_INSERT && (*query).resultRelation == index;
                if (*entry).rtekind != pg_sys::RTEKind::RTE_RELATION
                    || !matches!((*entry).relkind as u8, b'r' | b'p')
                    || is_inserted
                    || table_rows::has_only_hot_rows(&*entry)
                {
                    continue;
                }
                let table = pg_sys::table_open((*entry).relid, pg_sys::NoLock as i32);
                let is_wanted = || {
                    !node::oids(indexed).contains(&(*entry).relid)
                        && is_plain_read(query, &*entry, index)
                        && (query != statement || is_cursor || !is_lookup(query, index, table))
                };
                let rows = if real_tables::is_real(table) {
                    restore::refuse_earlier_snapshot((*entry).relid).or_raise();
                    let has_children = (*entry).inh && (*(*table).rd_rel).relhassubclass;
                    let lake = (!has_children && is_wanted()).then(|| Lake::of(table).or_raise()).flatten();
                    match lake {
                        Some(lake) if lake.keeps_hot_rows => Tiered::of(lake.table).and_then(|tiered| {
                            if tier::reads_only_hot_rows(query, index, &tiered, params) {
                                table_rows::restrict_to_hot_rows(&mut *entry);
                                return None;
                            }
                            union(&tiered)
                        }),
                        Some(lake) if keeps_decoupled => {
                            (has_decoupled, has_index) =
                                (true, has_index || seeks::may_fit(&lake, &*statement, &*query, index));
                            None
                        }
                        lake => lake
                            .inspect(|_| has_foreign_table = true)
                            .filter(|lake| {
                                query == statement || table_rows::bypass_base_table(query, lake.foreign_table).is_none()
                            })
                            .and_then(|lake| cold_rows(table, &lake)),
                    }
                } else if let Some(tiered) =
                    ((*entry).relkind as u8 == b'p').then(|| Tiered::of((*entry).relid)).flatten()
                {
                    tiered.refuse_missed_restore().or_raise();
                    let is_split = is_wanted() && !tier::reads_only_hot_rows(query, index, &tiered, params);
                    // ONLY had no effect when a tiered table was a view, and would now hide all rows.
                    (*entry).inh = true;
                    is_split.then(|| union(&tiered)).flatten()
                } else {
                    None
                };
                if let Some(rows) = rows {
                    table_rows::replace(entry, rows);
                    has_subquery = true;
                }
                pg_sys::table_close(table, pg_sys::NoLock as i32);
            }
            whole_rows::protect(query);
            if has_subquery { Step::Into } else { Step::Past }
        });
    }
    match has_kept || has_decoupled {
        true if is_cursor || has_foreign_table || forced == ForcedPlan::Engine => Tiers::Left,
        true if has_decoupled && !has_index && forced != ForcedPlan::Scan => Tiers::Left,
        true => Tiers::MayBeShort,
        false => Tiers::Replaced,
    }
}

/// Returns the query on the foreign table of an open real table.
unsafe fn cold_rows(table: pg_sys::Relation, lake: &Lake) -> Option<*mut pg_sys::Query> {
    // SAFETY: the table is open, and the query has an output for each of its attributes.
    unsafe {
        let rows = table_rows::query(table, lake.foreign_table)?;
        // The planner shows statistics to all operators only if this role may read them. The user may, in a plain read.
        (*node::members::<pg_sys::RTEPermissionInfo>((*rows).rteperminfos)[0]).checkAsUser =
            (*(*table).rd_rel).relowner;
        if let Some(cutoff) = lake.cutoff {
            let key = node::members::<pg_sys::TargetEntry>((*rows).targetList)[cutoff.key as usize - 1];
            (*(*rows).jointree).quals = cutoff.condition(node::copy((*key).expr).cast(), true).cast();
        }
        Some(rows)
    }
}

/// Whether a query needs nothing of a table that a view would lack.
unsafe fn is_plain_read(query: *mut pg_sys::Query, entry: &pg_sys::RangeTblEntry, index: i32) -> bool {
    // SAFETY: the query is valid.
    unsafe {
        let is_current_of = |found: *mut pg_sys::Node| {
            node::cast::<pg_sys::CurrentOfExpr>(found).is_some_and(|clause| (*clause).cvarno == index as pg_sys::Index)
        };
        let uses_system_column = || {
            node::walk(query.cast(), &mut |found, depth| match node::cast::<pg_sys::Var>(found) {
                Some(var) if (*var).varno == index && (*var).varlevelsup + 1 == depth && (*var).varattno < 0 => {
                    Step::Found
                }
                // The action of a rule has the WHERE CURRENT OF of its statement.
                None if depth == 1 && is_current_of(found) => Step::Found,
                _ => Step::Into,
            })
        };
        (*query).resultRelation != index
            && pg_sys::get_parse_rowmark(query, index as pg_sys::Index).is_null()
            && (*query).constraintDeps.is_null()
            && entry.securityQuals.is_null()
            && entry.tablesample.is_null()
            && !table_changes::is_changing(entry.relid)
            && !uses_system_column()
            // The planner would deny access to the subquery in a message that calls the table a view.
            && !privilege::lacks_select(query, entry)
    }
}

/// Whether a statement reads one row by its key, which the index may find in the heap part.
unsafe fn is_lookup(query: *mut pg_sys::Query, index: i32, table: pg_sys::Relation) -> bool {
    // SAFETY: a query with a range table has a join tree.
    unsafe {
        let (tree, index) = (&*(*query).jointree, index as pg_sys::Index);
        let mut conditions = node::members::<pg_sys::Node>(pg_sys::make_ands_implicit(tree.quals.cast()));
        conditions.retain(|condition| comparisons::is_repeatable(*condition, index));
        matches!(node::members::<pg_sys::Node>(tree.fromlist)[..], [only] if (*only).type_ == Tag::T_RangeTblRef)
            && lookups::find(table, index, &conditions).is_some()
    }
}
