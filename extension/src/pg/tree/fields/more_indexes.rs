//! Further fields.

use pgrx::pg_sys;

use crate::pg::{
    handles::Rel,
    tree::{
        field::{Field, accessors},
        handle::Tree,
        list::{List, Set},
    },
};

accessors! {
    Aggref {
        aggsplit: pg_sys::AggSplit::Type,
    }

    CustomScan {
        custom_relids: Set<'a>,
    }

    CustomScanState {
        custom_ps: List<'a, pg_sys::PlanState>,
    }

    ForeignScan {
        fs_base_relids: Set<'a>,
    }

    ModifyTableState {
        canSetTag as can_set_tag: bool,
    }

    PathTarget {
        cost: pg_sys::QualCost,
    }

    PlanRowMark {
        waitPolicy as wait_policy: pg_sys::LockWaitPolicy::Type,
    }

    PlannedStmt {
        hasModifyingCTE as has_modifying_cte: bool,
    }
}

/// These are defined here because the trees depend on the module of the handles.
impl<'a> Rel<'a> {
    /// Returns the expressions of the index columns that have one, as a copy in the current memory context.
    pub fn index_expressions(self) -> List<'a> {
        // SAFETY: the relation is open, and the list is new.
        unsafe { List::new(pg_sys::RelationGetIndexExpressions(self.as_ptr())) }
    }

    /// Returns the conditions of a partial index, as a copy in the current memory context.
    pub fn index_predicate(self) -> List<'a> {
        // SAFETY: the relation is open, and the list is new.
        unsafe { List::new(pg_sys::RelationGetIndexPredicate(self.as_ptr())) }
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
