//! Estimates conditions on the hot rows, the cold rows or all rows of a real table. See docs/internals/statistics.md.

pub mod definitions;
mod growth;
pub mod scope;
pub mod supply;

use std::ptr::null_mut;

use pgrx::pg_sys::{self, Node, NodeTag as Tag, PlannerInfo};

use crate::{
    catalog::table::Table,
    fdw::estimate,
    pg::{config, io, node},
    table::{indexes::search::Test, scan::comparisons},
};
use scope::{Rows, Scope};

/// PostgreSQL makes the same guess.
const UNKNOWN_ARRAY_LENGTH: f64 = 10.0;

/// Estimates the share of the rows in a scope that satisfy conditions. The columns of other relations count as parameters.
///
/// # Safety
/// The conditions are bare expressions on the relation, which is a real table.
pub unsafe fn share_in(scope: Scope, root: *mut PlannerInfo, relid: pg_sys::Index, conditions: &[*mut Node]) -> f64 {
    // SAFETY: the relation's index list holds IndexOptInfo nodes, which have their former values again at the end.
    scope.apply(|| unsafe {
        if scope.rows == Rows::Hot {
            return share(root, relid, conditions);
        }
        // PostgreSQL replaces the ends of a histogram with those of a real index, which has only the heap part.
        let rel = *(*root).simple_rel_array.add(relid as usize);
        let mut indexes = node::members::<pg_sys::IndexOptInfo>((*rel).indexlist);
        indexes.retain(|index| !(**index).hypothetical);
        indexes.iter().for_each(|index| (**index).hypothetical = true);
        let share = estimate::with_extended_statistics(root, rel, || share(root, relid, conditions));
        indexes.iter().for_each(|index| (**index).hypothetical = false);
        share
    })
}

/// Like [`share_in`], with the statistics that PostgreSQL would use at this point.
///
/// # Safety
/// As for [`share_in`].
pub unsafe fn share(root: *mut PlannerInfo, relid: pg_sys::Index, conditions: &[*mut Node]) -> f64 {
    // SAFETY: each list holds expressions or new RestrictInfo nodes, which have no cached estimate and no AND at the top.
    unsafe {
        let estimate =
            |all| pg_sys::clauselist_selectivity(root, all, relid as i32, pg_sys::JoinType::JOIN_INNER, null_mut());
        let rel = &**(*root).simple_rel_array.add(relid as usize);
        if rel.statlist.is_null() {
            return estimate(node::list(conditions.iter().copied()));
        }
        // Extended statistics apply only to a list of RestrictInfo nodes that mention no other relation.
        let (own, joins): (Vec<_>, Vec<_>) = conditions
            .iter()
            .flat_map(|condition| node::members::<pg_sys::Expr>(pg_sys::make_ands_implicit(condition.cast())))
            .map(|it| {
                pg_sys::make_restrictinfo(root, it, true, false, false, false, 0, null_mut(), null_mut(), null_mut())
            })
            .partition(|it| pg_sys::bms_is_subset((**it).clause_relids, rel.relids));
        estimate(node::list(own)) * estimate(node::list(joins))
    }
}

/// Estimates the share of the cold rows that satisfy conditions.
///
/// # Safety
/// As for [`share_in`].
pub unsafe fn cold_share(root: *mut PlannerInfo, relid: pg_sys::Index, conditions: &[*mut Node]) -> f64 {
    // SAFETY: the relation has an entry, and its size has the former value again at the end.
    unsafe {
        let (rel, entry) =
            (*(*root).simple_rel_array.add(relid as usize), *(*root).simple_rte_array.add(relid as usize));
        let tiered = Table::of((*entry).relid).filter(Table::keeps_hot_rows);
        // A number of distinct values may be stored as a fraction of the rows.
        let rows = tiered.and_then(|table| estimate::table_rows(&table.iceberg())).unwrap_or((*rel).tuples);
        config::with_value(&raw mut (*rel).tuples, rows, || share_in(Scope::only(Rows::Cold), root, relid, conditions))
    }
}

/// Whether a column that a condition uses has statistics.
///
/// # Safety
/// As for [`cold_share`].
pub unsafe fn are_known(root: *mut PlannerInfo, relid: pg_sys::Index, condition: *mut Node) -> bool {
    // SAFETY: a tuple comes with the function that releases it.
    let visit = &mut |column, _| unsafe {
        let mut found = pg_sys::VariableStatData::default();
        if comparisons::own_column(column, relid).is_some() {
            pg_sys::examine_variable(root, column, relid as i32, &raw mut found);
        }
        let released = found.freefunc.filter(|_| !found.statsTuple.is_null()).map(|free| free(found.statsTuple));
        released.map_or(node::Step::Into, |()| node::Step::Found)
    };
    // SAFETY: the condition is an expression.
    Scope::only(Rows::Cold).apply(|| unsafe { node::walk(condition, visit) })
}

/// Estimates the number of values that a test lists.
///
/// # Safety
/// The test's operand is valid.
pub unsafe fn values_of(test: &Test) -> f64 {
    let Test::IsAmong(array) = test else { return 1.0 };
    // SAFETY: each cast follows a check of the tag.
    unsafe {
        match ((*array.value).type_, array.value.cast::<pg_sys::Const>()) {
            (Tag::T_Const, list) if !(*list).constisnull => io::array_elements((*list).constvalue).len() as f64,
            (Tag::T_ArrayExpr, list) => {
                node::members::<Node>((*list.cast::<pg_sys::ArrayExpr>()).elements).len() as f64
            }
            _ => UNKNOWN_ARRAY_LENGTH,
        }
    }
}
