//! Finds the relations of a query level that is being planned, and asks the planner for its estimates.

use std::ptr::null_mut;

use pgrx::pg_sys::{self, Index, IndexOptInfo, PlannerInfo, Query, RangeTblEntry, RelOptInfo, RestrictInfo};

use crate::pg::{
    config,
    tree::{List, Tree},
};

impl<'a> Tree<'a, PlannerInfo> {
    /// Like `parse()`, but panics for a state that serves only for constant folding.
    #[track_caller]
    pub fn query(self) -> Tree<'a, Query> {
        self.parse().expect("a query is being planned")
    }

    /// Like `glob()`, but panics if no statement is being planned.
    #[track_caller]
    pub fn global(self) -> Tree<'a, pg_sys::PlannerGlobal> {
        self.glob().expect("a statement is being planned")
    }

    /// Returns this query level and then each one that encloses it.
    pub fn levels(self) -> impl Iterator<Item = Self> {
        std::iter::successors(Some(self), |level| level.parent_root())
    }

    /// Returns the state with which a subplan of the statement was planned.
    pub fn level_of(self, subplan: Tree<pg_sys::SubPlan>) -> Option<Self> {
        self.global().subroots().get(subplan.plan_id() as usize - 1)?
    }

    /// Returns the range table entry with a one-based index. Panics if there is none.
    #[track_caller]
    pub fn entry(self, index: Index) -> Tree<'a, RangeTblEntry> {
        if !self.has_relations() {
            return self.query().entry(index as i32);
        }
        assert!(index < self.simple_rel_array_size() as Index, "the index is within the range table");
        // SAFETY: the array has the size that the planner records, and each element is null or valid.
        unsafe { Tree::new(*(*self.as_ptr()).simple_rte_array.add(index as usize)) }
    }

    /// Whether the planner has begun to build the relations of this level.
    pub fn has_relations(self) -> bool {
        self.simple_rel_array_size() > 0
    }

    /// Returns the relation for a range table index, if the planner has built one.
    pub fn relation(self, index: Index) -> Option<Tree<'a, RelOptInfo>> {
        (index < self.simple_rel_array_size() as Index).then_some(())?;
        // SAFETY: the array has the size that the planner records, and each element is null or valid.
        unsafe { Tree::optional(*(*self.as_ptr()).simple_rel_array.add(index as usize)) }
    }

    /// Returns the base relations and their children.
    pub fn relations(self) -> impl Iterator<Item = Tree<'a, RelOptInfo>> {
        (1..self.simple_rel_array_size() as Index).filter_map(move |index| self.relation(index))
    }

    /// Like [`Tree::estimated`], but saves the copy, so the result may share nodes with the expression.
    pub fn estimate_value(self, expression: Tree<'_>) -> Tree<'_> {
        // SAFETY: the calls in a valid tree have arguments of the right types.
        unsafe { Tree::new(pg_sys::estimate_expression_value(self.as_ptr(), expression.as_ptr())) }
    }

    /// Estimates the share of the rows that satisfy conditions of this level, which may be bare or in a `RestrictInfo`. Unless
    /// `relid` is zero, the columns of other relations count as parameters.
    pub fn selectivity_for(self, relid: Index, conditions: impl IntoIterator<Item = Tree<'a>>) -> f64 {
        let (conditions, join) = (self.builder().list(conditions), pg_sys::JoinType::JOIN_INNER);
        // SAFETY: the nodes are valid, and the column of an unknown relation raises an error.
        unsafe { pg_sys::clauselist_selectivity(self.as_ptr(), conditions.as_ptr(), relid as i32, join, null_mut()) }
    }

    /// Estimates the share of the rows that satisfy restrictions of one relation.
    pub fn selectivity(self, restrictions: impl IntoIterator<Item = Tree<'a, RestrictInfo>>) -> f64 {
        self.selectivity_for(0, restrictions.into_iter().map(Tree::node))
    }

    /// Estimates the cost of evaluating conditions, which may be bare or in a `RestrictInfo`.
    pub fn cost_of(self, conditions: impl IntoIterator<Item = Tree<'a>>) -> pg_sys::QualCost {
        let (conditions, mut cost) = (self.builder().list(conditions), pg_sys::QualCost::default());
        // SAFETY: the nodes and the out-pointer are valid.
        unsafe { pg_sys::cost_qual_eval(&raw mut cost, conditions.as_ptr(), self.as_ptr()) };
        cost
    }
}

impl Tree<'_, RelOptInfo> {
    /// Whether the relation has been proven empty.
    pub fn is_dummy(self) -> bool {
        // SAFETY: the relation is valid.
        unsafe { pg_sys::is_dummy_rel(self.as_ptr()) }
    }

    /// Replaces all paths with one that returns no rows.
    pub fn mark_dummy(self) {
        // SAFETY: the relation is valid, and its former paths are not freed.
        unsafe { pg_sys::mark_dummy_rel(self.as_ptr()) }
    }

    /// Makes an estimate as if the table had another number of rows.
    pub fn with_tuples<T>(self, tuples: f64, estimate: impl FnOnce() -> T) -> T {
        // SAFETY: the relation outlives the call, and no reference points to it.
        unsafe { config::with_value(&raw mut (*self.as_ptr()).tuples, tuples, estimate) }
    }
}

impl<'a> Tree<'a, IndexOptInfo> {
    /// Returns the table's attribute for each column of the index, or zero for an expression.
    pub fn attributes(self) -> &'a [i32] {
        // SAFETY: the array has an element for each column, and never changes.
        unsafe { std::slice::from_raw_parts((*self.as_ptr()).indexkeys, self.ncolumns() as usize) }
    }
}

impl<'a> List<'a, RestrictInfo> {
    /// Returns the bare conditions, without those that are the same for all rows.
    pub fn actual_clauses(self) -> List<'a> {
        // SAFETY: the list holds RestrictInfo nodes, and the result is a new list of their clauses.
        unsafe { List::new(pg_sys::extract_actual_clauses(self.as_ptr(), false)) }
    }
}

impl<'a> Tree<'a, pg_sys::PathTarget> {
    /// Returns each expression with the number by which sort and grouping clauses refer to it, or zero.
    pub fn labeled_exprs(self) -> impl Iterator<Item = (Tree<'a>, u32)> {
        // SAFETY: the array is null or has an entry for each expression.
        let reference = move |at| unsafe {
            let all = (*self.as_ptr()).sortgrouprefs;
            if all.is_null() { 0 } else { *all.add(at) }
        };
        self.exprs().iter().enumerate().map(move |(at, expr)| (expr, reference(at)))
    }
}

impl<'a> Tree<'a, pg_sys::PlannerInfo> {
    /// Estimates the number of groups into which some expressions of this query level divide this many rows.
    pub fn groups(self, keys: impl IntoIterator<Item = Tree<'a>>, rows: f64) -> f64 {
        let keys = self.builder().list(keys);
        // SAFETY: the nodes are valid, and the column of an unknown relation raises an error.
        unsafe {
            pg_sys::estimate_num_groups(self.as_ptr(), keys.as_ptr(), rows, std::ptr::null_mut(), std::ptr::null_mut())
        }
    }
}
