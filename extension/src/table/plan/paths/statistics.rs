//! Estimates conditions on the hot rows, the cold rows or all rows of a real table. See docs/internals/statistics.md.

pub mod definitions;
mod growth;
pub mod scope;
pub mod supply;

use std::ptr::null_mut;

use pgrx::pg_sys::{self, PlannerInfo, RelOptInfo};

use crate::{
    catalog::table::Table,
    fdw::estimate,
    pg::tree::{Kind, Tree, Walk},
    scan::comparisons,
    table::indexes::search::Test,
};
use scope::{Rows, Scope};

/// PostgreSQL makes the same guess.
const UNKNOWN_ARRAY_LENGTH: f64 = 10.0;

/// Estimates the share of the rows in a scope that satisfy conditions. The columns of other relations count as parameters.
/// The conditions must be bare expressions, because a `RestrictInfo` would return its cached estimate.
pub fn share_in(scope: Scope, root: Tree<PlannerInfo>, relid: pg_sys::Index, conditions: &[Tree]) -> f64 {
    scope.apply(|| {
        if scope.rows == Rows::Hot {
            return share(root, relid, conditions);
        }
        // PostgreSQL replaces the ends of a histogram with those of a real index, which has only the heap part.
        let rel = relation(root, relid);
        let real = Vec::from_iter(rel.indexlist().iter().filter(|index| !index.hypothetical()));
        let hide = |is_hidden| real.iter().for_each(|index| index.set_hypothetical(is_hidden));
        hide(true);
        let share = estimate::with_extended_statistics(root, rel, || share(root, relid, conditions));
        hide(false);
        share
    })
}

fn relation(root: Tree<PlannerInfo>, relid: pg_sys::Index) -> Tree<RelOptInfo> {
    root.relation(relid).expect("the planner has built the relation")
}

/// Like [`share_in`], with the statistics that PostgreSQL would use at this point.
pub fn share(root: Tree<PlannerInfo>, relid: pg_sys::Index, conditions: &[Tree]) -> f64 {
    let rel = relation(root, relid);
    if rel.statlist().is_empty() {
        return root.selectivity_for(relid, conditions.iter().copied());
    }
    // Extended statistics apply only to a list of RestrictInfo nodes that mention no other relation.
    let restrictions = conditions.iter().flat_map(|condition| condition.and_operands()).map(|operand| {
        let (root, clause, none) = (root.as_ptr(), operand.as_ptr().cast(), null_mut());
        // SAFETY: the clause is an expression with no AND at the top, and the sets are optional.
        unsafe { Tree::new(pg_sys::make_restrictinfo(root, clause, true, false, false, false, 0, none, none, none)) }
    });
    let (own, joins): (Vec<_>, Vec<_>) = restrictions.partition(|it| it.clause_relids().is_subset_of(rel.relids()));
    [own, joins].into_iter().map(|part| root.selectivity_for(relid, part.into_iter().map(Tree::node))).product()
}

/// Estimates the share of the cold rows that satisfy conditions.
pub fn cold_share(root: Tree<PlannerInfo>, relid: pg_sys::Index, conditions: &[Tree]) -> f64 {
    let (rel, entry) = (relation(root, relid), root.entry(relid));
    let tiered = Table::of(entry.relid()).filter(Table::keeps_hot_rows);
    // A number of distinct values may be stored as a fraction of the rows.
    let rows = tiered.and_then(|table| estimate::table_rows(&table.iceberg())).unwrap_or(rel.tuples());
    rel.with_tuples(rows, || share_in(Scope::only(Rows::Cold), root, relid, conditions))
}

/// Whether a column that a condition uses has statistics.
pub fn are_known(root: Tree<PlannerInfo>, relid: pg_sys::Index, condition: Tree) -> bool {
    let has_statistics = |column: Tree| {
        let mut found = pg_sys::VariableStatData::default();
        // SAFETY: the nodes are valid, and a tuple comes with the function that releases it.
        unsafe {
            pg_sys::examine_variable(root.as_ptr(), column.as_ptr(), relid as i32, &raw mut found);
            found.freefunc.filter(|_| !found.statsTuple.is_null()).map(|free| free(found.statsTuple)).is_some()
        }
    };
    Scope::only(Rows::Cold)
        .apply(|| condition.has_node(|found| comparisons::own_column(found, relid).is_some() && has_statistics(found)))
}

/// Estimates the number of values that a test lists.
pub fn values_of(test: &Test) -> f64 {
    let Test::IsAmong(array) = test else { return 1.0 };
    match array.value.kind() {
        Kind::Const(list) => list.element_values().map_or(UNKNOWN_ARRAY_LENGTH, |values| values.len() as f64),
        Kind::ArrayExpr(list) => list.elements().len() as f64,
        _ => UNKNOWN_ARRAY_LENGTH,
    }
}
