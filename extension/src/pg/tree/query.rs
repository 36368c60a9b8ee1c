//! Follows the references by number between the parts of a query.

use pgrx::pg_sys::{self, Query, RangeTblEntry, SortGroupClause, TargetEntry};

use super::{
    handle::{Tree, or_null},
    list::List,
    walk::Walk,
};
use crate::pg::{compat, node};

impl<'a> Tree<'a, Query> {
    /// Returns the range table entry with a one-based index, such as a `varno`. Panics if there is none.
    #[track_caller]
    pub fn entry(self, index: i32) -> Tree<'a, RangeTblEntry> {
        self.rtable().at(index as usize - 1)
    }

    /// Returns the items of the FROM clause.
    pub fn join_items(self) -> List<'a> {
        self.jointree().map_or(List::EMPTY, |tree| tree.fromlist())
    }

    /// Returns the WHERE clause, which the planner turns into a list.
    pub fn where_clause(self) -> Option<Tree<'a>> {
        self.jointree()?.quals()
    }

    /// Returns the privileges that one of the query's entries requires, if it has a permission entry.
    pub fn permissions_of(self, entry: Tree<RangeTblEntry>) -> Option<Tree<'a, pg_sys::RTEPermissionInfo>> {
        let access = self.rteperminfos().at((entry.perminfoindex() as usize).checked_sub(1)?);
        assert!(access.relid() == entry.relid(), "a permission entry belongs to the same relation");
        Some(access)
    }

    /// Applies [`compat::flatten_groups`], which changes the query in place.
    pub fn flatten_groups(self) -> Option<Self> {
        // SAFETY: the query is valid, and keeps its outputs.
        unsafe { compat::flatten_groups(self.as_ptr()) }.map(|_| self)
    }

    /// Counts the references to columns of outer queries.
    pub fn outer_references(self) -> usize {
        let mut count = 0;
        self.walk(|found, queries| {
            count += usize::from(found.downcast::<pg_sys::Var>().is_some_and(|var| var.varlevelsup() >= queries));
            node::Step::Into
        });
        count
    }
}

impl<'a> Tree<'a, RangeTblEntry> {
    /// Like `subquery()` for an entry that is known to have one. Panics if it has none.
    #[track_caller]
    pub fn expect_subquery(self) -> Tree<'a, Query> {
        self.subquery().expect("the range table entry is a subquery")
    }

    /// Returns the name of each column, which is empty for one that has been dropped.
    pub fn column_names(self) -> List<'a, pg_sys::String> {
        self.eref().map_or(List::EMPTY, |names| names.colnames())
    }

    /// Returns the keys of a grouping entry, which exists since PostgreSQL 18.
    pub fn group_expressions(self) -> Option<List<'a>> {
        // SAFETY: the entry is valid, and the list belongs to it.
        unsafe { compat::group_expressions(self.as_ptr()).map(|keys| List::new(keys)) }
    }

    /// Builds a `Var` with this range table index for each column, or a NULL constant for one that has been dropped.
    pub fn columns(self, index: i32) -> List<'a> {
        // SAFETY: the entry is valid, and the list is new.
        unsafe { List::new(compat::expand(self.as_ptr(), index).1) }
    }
}

impl Tree<'_, SortGroupClause> {
    /// Returns the entry that the clause refers to. Panics if the list belongs to another query.
    #[track_caller]
    pub fn target_in(self, targets: List<TargetEntry>) -> Tree<TargetEntry> {
        let found = targets.iter().find(|entry| entry.ressortgroupref() == self.tle_sort_group_ref());
        found.expect("a sort or grouping clause refers to the target list")
    }
}

impl<'a> Tree<'a, pg_sys::Query> {
    /// Replaces the WHERE clause of a query that has not been planned. Panics for a utility statement.
    pub fn set_where_clause(self, condition: Option<Tree<'a>>) {
        let from = self.jointree().expect("the query has a join tree");
        // SAFETY: the condition is null or valid, and any datum can be read as a boolean.
        unsafe { (*from.as_ptr()).quals = or_null(condition) };
    }
}
