//! Finds the columns of subqueries that nothing reads, as with `EXISTS (SELECT * …)` or a wide view.
//!
//! The engine would ignore them by itself, but the values of heap tables would have been sent to it by then.

use pgrx::pg_sys::{self, Query};

use super::statement::Statement;
use crate::pg::tree::{Step, Tree, Walk};

impl<'a> Statement<'a> {
    /// Returns the columns of an entry that its query refers to.
    pub fn used_columns(&self, query: Tree<'a, Query>, index: i32) -> Vec<i16> {
        let entries = query.rtable();
        let (mut used, mut open) = (Vec::new(), vec![(query.node(), 1)]);
        while let Some((tree, depth)) = open.pop() {
            tree.walk(|found, queries| {
                let var = found.downcast::<pg_sys::Var>();
                if let Some(var) = var.filter(|var| var.varlevelsup() + depth == queries) {
                    used.extend((var.varno() == index).then_some(var.varattno()));
                    let aliases = query.entry(var.varno()).joinaliasvars();
                    let alias = usize::try_from(var.varattno() - 1).ok().and_then(|at| aliases.get(at));
                    open.extend(alias.flatten().map(|alias| (alias, 0)));
                }
                // A join lists all columns of its inputs, whether they are used or not.
                let is_aliases = entries.iter().any(|entry| entry.joinaliasvars().node() == Some(found));
                let is_unread = found.downcast().is_some_and(|output| self.unread_outputs.contains(&output));
                if is_aliases || is_unread { Step::Past } else { Step::Into }
            });
        }
        used
    }

    /// Returns the columns that `owner` and its subqueries use of any WITH query with this name.
    pub fn used_columns_of_with(&self, owner: Tree<'a, Query>, name: &str) -> Vec<i16> {
        let mut used = Vec::new();
        owner.walk(|found, _| {
            let Some(query) = found.downcast::<Query>() else { return Step::Into };
            for (entry, index) in query.rtable().iter().zip(1..) {
                if entry.rtekind() == pg_sys::RTEKind::RTE_CTE && entry.ctename().as_deref() == Some(name) {
                    used.extend(self.used_columns(query, index));
                }
            }
            Step::Into
        });
        used
    }

    /// Records that only the `used` outputs of a subquery are read. The others become NULL if they are bare columns.
    pub fn limit_outputs(&mut self, query: Tree<'a, Query>, used: &[i16]) {
        // The keys of DISTINCT, GROUP BY, ORDER BY and windows have a reference number.
        let is_unread = |entry: &Tree<pg_sys::TargetEntry>| {
            entry.expr().is::<pg_sys::Var>() && entry.ressortgroupref() == 0 && !used.contains(&entry.resno())
        };
        let is_whole_row_used = used.contains(&0);
        if !is_whole_row_used {
            self.unread_outputs.extend(query.target_list().iter().filter(is_unread));
        }
    }
}
