//! The trees that belong to an open relation.

use super::{build::Builder, list::List};
use crate::pg::{gate::Unprivileged, handles::Rel};

/// These are defined here because the trees depend on the module of the handles.
impl<'a> Rel<'a> {
    pub fn builder(self) -> Builder<'a> {
        // SAFETY: a relation is open only within a call from PostgreSQL, or for an executor that is using its own context.
        unsafe { Builder::current() }
    }

    /// Returns the expressions of the index columns that have one, as a copy in the current memory context.
    pub fn index_expressions(self) -> List<'a> {
        // SAFETY: the relation is open, and the list is new.
        Unprivileged::enter_for(self, |token| unsafe { List::new(token.index_expressions(self)) })
    }

    /// Returns the conditions of a partial index, as a copy in the current memory context.
    pub fn index_predicate(self) -> List<'a> {
        // SAFETY: the relation is open, and the list is new.
        Unprivileged::enter_for(self, |token| unsafe { List::new(token.index_predicate(self)) })
    }
}
