//! What the handlers of a utility statement pass on to each other, and to the steps that follow the statement.

use pgrx::pg_sys;

use super::{
    alter_table::{owner::NewOwner, rename},
    alter_type,
    copy::files::transfer::Transfer,
    replication,
};
use crate::{
    pg::{node_tags::Tagged, tree::Tree},
    table::validation::new_constraints::Verification,
};

/// The actions that the handlers have chosen for a statement.
pub struct Plan<'a> {
    /// The statement to run, which may be a modified copy.
    pub statement: Tree<'a, pg_sys::PlannedStmt>,
    /// The text of the statement, if the client has sent it itself.
    pub client_text: Option<*const std::ffi::c_char>,
    /// The statement declares the cursor with which pg_dump reads this relation.
    pub dump_cursor: Option<pg_sys::Oid>,
    /// An ANALYZE of foreign tables to run afterwards.
    pub analyze: Option<Tree<'a, pg_sys::VacuumStmt>>,
    /// Temporary tables that LIKE reads, to be dropped afterwards.
    pub like_sources: Vec<String>,
    /// A domain whose new constraints cold rows must satisfy.
    pub domain: Option<alter_type::AlteredDomain>,
    /// The statement needs only the cold rows that could violate its new constraints.
    pub verification: Option<Verification>,
    /// Null, or a COPY with files that is run in place of the statement.
    pub transfer: *mut Transfer<'a>,
    /// Null, or the text of a COPY that fills the new table at the very end.
    pub load: *const std::ffi::c_char,
    /// A new owner to give to the other parts of a relation afterwards.
    pub owner: Option<NewOwner>,
    /// The statement itself must not be run, because the handlers do all of its work.
    pub is_done: bool,
    /// A rename to record in the registry afterwards.
    pub renamed: Option<rename::Pending>,
    /// A publication or a subscription to examine afterwards.
    pub replication: Option<replication::Subject>,
    /// The statement sets `coldfront.min_watermark`.
    pub sets_watermark: bool,
    /// The statement is a DO or CALL, which can catch an error that leaves the transaction unable to commit.
    pub is_block: bool,
    /// A snapshot was pushed for the statement and must be popped.
    pub has_snapshot: bool,
    /// The nesting level of the settings that were changed for the statement.
    pub settings: Option<i32>,
}

impl<'a> Plan<'a> {
    /// Returns the utility statement that is going to run.
    pub fn utility(&self) -> Tree<'a> {
        self.statement.utility_stmt().expect("the plan is that of a utility statement")
    }

    /// Replaces the statement with a copy, because the original may be cached, and returns its utility statement.
    pub fn edit<T: Tagged>(&mut self) -> Tree<'a, T> {
        self.statement = self.statement.copy();
        self.utility().expect_kind()
    }

    /// Keeps PostgreSQL from running the statement. The copy tells the dispatcher that the plan has an effect.
    pub fn skip(&mut self) {
        (self.statement, self.is_done) = (self.statement.copy(), true);
    }
}
