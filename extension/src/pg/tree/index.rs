//! The expressions of an open index.

use pgrx::pg_sys;

use super::list::List;
use crate::pg::handles::Rel;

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
