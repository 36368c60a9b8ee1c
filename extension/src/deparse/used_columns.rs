//! Finds the columns of subqueries that nothing reads, as with `EXISTS (SELECT * …)` or a wide view.
//!
//! The engine would ignore them by itself, but the values of heap tables would have been sent to it by then.

use pgrx::pg_sys::{self, NodeTag as Tag, Query};

use super::statement::Statement;
use crate::pg::{
    catalog,
    node::{self, Step},
};

impl Statement {
    /// Returns the columns of an entry that its query refers to.
    ///
    /// # Safety
    /// `query` is a valid query tree.
    pub unsafe fn used_columns(&self, query: *mut Query, index: i32) -> Vec<i16> {
        // SAFETY: the query is valid, and its Vars refer to its range table. The cast follows a check of the tag.
        unsafe {
            let entries = node::members::<pg_sys::RangeTblEntry>((*query).rtable);
            let (mut used, mut open) = (Vec::new(), vec![(query.cast::<pg_sys::Node>(), 1)]);
            while let Some((tree, depth)) = open.pop() {
                node::walk(tree, &mut |found, queries| {
                    let var = node::cast::<pg_sys::Var>(found).map(|var| &*var);
                    if let Some(var) = var.filter(|var| var.varlevelsup + depth == queries) {
                        used.extend((var.varno == index).then_some(var.varattno));
                        let aliases = node::members((*entries[var.varno as usize - 1]).joinaliasvars);
                        let alias = usize::try_from(var.varattno - 1).ok().and_then(|at| aliases.get(at));
                        open.extend(alias.map(|alias| (*alias, 0)));
                    }
                    // A join lists all columns of its inputs, whether they are used or not.
                    let is_aliases = entries.iter().any(|entry| (**entry).joinaliasvars == found.cast());
                    if is_aliases || self.unread_outputs.contains(&found.cast()) { Step::Past } else { Step::Into }
                });
            }
            used
        }
    }

    /// Returns the columns that `owner` and its subqueries use of any WITH query with this name.
    ///
    /// # Safety
    /// `owner` is a valid query tree.
    pub unsafe fn used_columns_of_with(&self, owner: *mut Query, name: &str) -> Vec<i16> {
        let mut used = Vec::new();
        // SAFETY: the cast follows a check of the tag, and an entry of kind RTE_CTE has a name.
        unsafe {
            node::walk(owner.cast(), &mut |found, _| {
                let Some(query) = node::cast::<Query>(found) else { return Step::Into };
                for (entry, index) in node::members::<pg_sys::RangeTblEntry>((*query).rtable).into_iter().zip(1..) {
                    if (*entry).rtekind == pg_sys::RTEKind::RTE_CTE && catalog::text((*entry).ctename) == name {
                        used.extend(self.used_columns(query, index));
                    }
                }
                Step::Into
            });
        }
        used
    }

    /// Records that only the `used` outputs of a subquery are read. The others become NULL if they are bare columns.
    ///
    /// # Safety
    /// `query` is a valid subquery that is about to be deparsed.
    pub unsafe fn limit_outputs(&mut self, query: *mut Query, used: &[i16]) {
        // SAFETY: a target list holds TargetEntry nodes.
        unsafe {
            // The keys of DISTINCT, GROUP BY, ORDER BY and windows have a reference number.
            let is_unread = |entry: &*mut pg_sys::TargetEntry| {
                (*(**entry).expr).type_ == Tag::T_Var
                    && (**entry).ressortgroupref == 0
                    && !used.contains(&(**entry).resno)
            };
            let is_whole_row_used = used.contains(&0);
            if !is_whole_row_used {
                self.unread_outputs.extend(node::members((*query).targetList).into_iter().filter(is_unread));
            }
        }
    }
}
