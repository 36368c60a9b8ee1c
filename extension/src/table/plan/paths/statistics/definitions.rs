//! Makes the expression indexes and the extended statistics of a real table count in every shape of plan.
//!
//! The planner finds both in lists of the relation that it scans. Those are empty for the foreign table and for the union
//! that replace the table in a read, so they get copies.

use std::ffi::CString;

use pgrx::{
    pg_guard,
    pg_sys::{self, Oid, RangeTblEntry, RelOptInfo},
};

use super::supply;
use crate::{
    catalog::{real_tables, table::Table, table_changes},
    deparse::table_rows,
    fdw::estimate,
    pg::{catalog, node},
    tier::{self, Tiered},
};

/// `STATS_EXT_NDISTINCT`: the kind of extended statistics that counts groups.
const GROUP_COUNTS: u8 = b'd';

/// Returns the planner's description of a table as the only relation of a query, or `None` if it has nothing to copy.
fn describe<'a>(table: Oid) -> Option<&'a RelOptInfo> {
    // SAFETY: the query locks the table, and the new planner state has all that the description of a relation needs.
    unsafe {
        let has_any = catalog::with_relation(table, pg_sys::AccessShareLock, |opened| {
            let has_expression = |index| {
                catalog::with_relation(index, pg_sys::AccessShareLock, |it| {
                    !pg_sys::RelationGetIndexExpressions(it).is_null()
                })
            };
            !pg_sys::RelationGetStatExtList(opened).is_null()
                || node::oids(pg_sys::RelationGetIndexList(opened)).into_iter().any(has_expression)
        });
        (has_any && !table_changes::is_changing(table) && !supply::is_hidden_rollup(table)).then_some(())?;
        let root = node::planner_state(std::ptr::null_mut());
        ((*root).parse, (*root).query_level) = (table_rows::empty_query(table), 1);
        (*root).planner_cxt = pg_sys::CurrentMemoryContext;
        pg_sys::setup_simple_rel_arrays(root);
        // The number of cold rows is of no interest here, and might need the engine.
        let entry = &mut **(*root).simple_rte_array.add(1);
        table_rows::restrict_to_hot_rows(entry);
        entry.inh = catalog::relation_kind(table) == b'p';
        let described = pg_sys::build_simple_rel(root, 1, std::ptr::null_mut());
        // The directory keeps a partitioned table open. The callers do not use the bounds that it protects.
        let directory = (*(*root).glob).partition_directory;
        if !directory.is_null() {
            pg_sys::DestroyPartitionDirectory(directory);
        }
        described.as_ref()
    }
}

/// Makes expressions refer to `rel`, whose columns `number_of` gives. Returns false if it lacks one.
unsafe fn retarget(expressions: *mut pg_sys::List, rel: &RelOptInfo, number_of: impl Fn(i16) -> Option<i16>) -> bool {
    // SAFETY: the expressions are copies that belong to a description, and the cast follows a check of the tag.
    unsafe {
        !node::walk(expressions.cast(), &mut |found, _| {
            let Some(var) = node::cast::<pg_sys::Var>(found) else { return node::Step::Into };
            let Some(number) = number_of((*var).varattno) else { return node::Step::Found };
            ((*var).varno, (*var).varattno) = (rel.relid as i32, number);
            node::Step::Past
        })
    }
}

/// The stored data names columns by their numbers, so an object is copied only if those are the same in `rel`.
unsafe fn copy_extended(table: &RelOptInfo, rel: &mut RelOptInfo, number_of: impl Fn(i16) -> Option<i16>) {
    // SAFETY: the list holds StatisticExtInfo nodes, which nothing else uses. Several of them share their expressions.
    unsafe {
        for object in node::members::<pg_sys::StatisticExtInfo>(table.statlist).into_iter().map(|it| &mut *it) {
            let mut keys = (1..=table.max_attr).filter(|key| pg_sys::bms_is_member((*key).into(), object.keys));
            // The planner expects a table wherever it finds the other kinds.
            let is_usable = rel.rtekind == pg_sys::RTEKind::RTE_RELATION || object.kind as u8 == GROUP_COUNTS;
            if object.inherit && is_usable && keys.all(|key| number_of(key) == Some(key)) {
                (object.rel, object.exprs) = (&raw mut *rel, node::copy(object.exprs));
                if retarget(object.exprs, rel, &number_of) {
                    rel.statlist = pg_sys::lappend(rel.statlist, std::ptr::from_mut(object).cast());
                }
            }
        }
    }
}

/// Gives a foreign table that stands for a real table in a user's statement the definitions of that table.
#[pg_guard]
pub unsafe extern "C-unwind" fn lend_to_foreign_table(foreign_table: Oid, rel: *mut RelOptInfo) {
    // SAFETY: the planner has just filled `rel`. It builds no index path for a foreign table.
    unsafe {
        // The queries that the extension runs itself name no role, and have no use for better estimates.
        let is_wanted = (*rel).userid != Oid::INVALID && catalog::is_cold_schema(foreign_table);
        let Some(real) = is_wanted.then(|| Table::real_table_of(foreign_table)).flatten() else { return };
        let Some(table) = describe(real) else { return };
        let number_of = |number: i16| {
            let name = (number > 0).then(|| catalog::column_name(real, number))?;
            catalog::column_number(foreign_table, &CString::new(name).ok()?)
        };
        for index in node::members::<pg_sys::IndexOptInfo>(table.indexlist).into_iter().map(|it| &mut *it) {
            let is_analyzed =
                (1..=index.nkeycolumns).any(|key| supply::has_cold_statistics(index.indexoid, key as i16));
            if is_analyzed && retarget(index.indexprs, &*rel, number_of) {
                // The planner must neither read this index nor prove anything from it.
                (index.rel, index.hypothetical, index.unique) = (rel, true, false);
                (*rel).indexlist = pg_sys::lappend((*rel).indexlist, std::ptr::from_mut(index).cast());
            }
        }
        copy_extended(table, &mut *rel, number_of);
    }
}

/// A cheap test of whether [`prepare_for_joins`] might have anything to do.
pub fn may_need_preparation(rel: &RelOptInfo, entry: &RangeTblEntry) -> bool {
    if entry.inh { entry.relkind as u8 == b'v' } else { real_tables::may_be_open() && !rel.statlist.is_null() }
}

/// Prepares a relation whose paths are complete for the estimates of joins and groups.
#[pg_guard]
pub unsafe extern "C-unwind" fn prepare_for_joins(rel: *mut RelOptInfo, entry: *mut RangeTblEntry) {
    // SAFETY: the planner passes valid nodes. From here on, it uses `inh` only to choose between two sets of statistics.
    unsafe {
        let (rel, entry) = (&mut *rel, &mut *entry);
        if !entry.inh {
            entry.inh = estimate::has_extended_statistics(rel)
                && !table_rows::has_only_hot_rows(entry)
                && Table::of(entry.relid).is_some_and(|table| supply::is_mostly_cold(&table, rel));
        } else if let Some(tiered) = Tiered::of(entry.relid).filter(|_| !entry.subquery.is_null())
            && !tier::is_split(entry.subquery)
        {
            // Numbers of distinct values are relative to the whole table, but a union counts only the rows that it returns.
            let heaps = catalog::with_descendants(tiered.hot.relation, pg_sys::NoLock).into_iter();
            let hot_rows: f64 =
                heaps.filter(|it| catalog::relation_kind(*it) == b'r').map(catalog::analyzed_rows).sum();
            rel.tuples = rel.tuples.max(hot_rows + tier::aggregation::cold_rows(&tiered));
            if let Some(table) = describe(tiered.table) {
                copy_extended(table, rel, |it| Some(it).filter(|it| supply::column_of_union(entry, *it) == Some(*it)));
            }
        }
    }
}
