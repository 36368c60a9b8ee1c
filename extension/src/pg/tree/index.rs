//! The expressions of an open index.

use pgrx::pg_sys;

use super::list::List;
use crate::pg::{handles::Rel, switch};

/// These are defined here because the trees depend on the module of the handles.
impl<'a> Rel<'a> {
    /// Returns the expressions of the index columns that have one, as a copy in the current memory context.
    pub fn index_expressions(self) -> List<'a> {
        // SAFETY: the relation is open, and the list is new.
        self.folding(|| unsafe { List::new(pg_sys::RelationGetIndexExpressions(self.as_ptr())) })
    }

    /// Returns the conditions of a partial index, as a copy in the current memory context.
    pub fn index_predicate(self) -> List<'a> {
        // SAFETY: the relation is open, and the list is new.
        self.folding(|| unsafe { List::new(pg_sys::RelationGetIndexPredicate(self.as_ptr())) })
    }

    /// Runs `f`, which loads a part of the relation's definition. PostgreSQL then evaluates the constant parts of its
    /// expressions, which are the owner's code.
    pub fn folding<T>(self, f: impl FnOnce() -> T) -> T {
        switch::unprivileged(self.class().relowner, f)
    }
}
