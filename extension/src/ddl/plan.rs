//! What the handlers of a utility statement pass on to each other, and to the steps that follow the statement.

use pgrx::pg_sys;

use super::{copy_cold::Target, files::transfer::Transfer, owner::NewOwner, rename, replication, types, view_changes};
use crate::{catalog::table::Table, pg::node};

/// The actions that the handlers have chosen for a statement.
pub struct Plan {
    /// The statement to run, which may be a modified copy.
    pub statement: *mut pg_sys::PlannedStmt,
    /// An ANALYZE of foreign tables to run afterwards.
    pub analyze: Option<*mut pg_sys::VacuumStmt>,
    /// Temporary tables that LIKE reads, to be dropped afterwards.
    pub like_sources: Vec<String>,
    /// A domain whose new constraints cold rows must satisfy.
    pub(super) domain: Option<types::AlteredDomain>,
    /// A COPY into a decoupled table that is run in place of the statement.
    pub copy_cold: Option<Target>,
    /// Null, or a COPY with files that is run in place of the statement.
    pub transfer: *mut Transfer,
    /// Null, or the text of a COPY that fills the new table at the very end.
    pub load: *const std::ffi::c_char,
    /// A new owner to give to the other parts of a relation afterwards.
    pub(super) owner: Option<NewOwner>,
    /// A change of a view to apply to its base table afterwards.
    pub view: Option<view_changes::Pending>,
    /// The statement itself must not be run, because the handlers do all of its work.
    pub is_done: bool,
    /// A rename to record in the registry afterwards.
    pub renamed: Option<rename::Pending>,
    /// Null, or the name of a real table to put behind a view at the very end.
    pub to_hide: *mut pg_sys::RangeVar,
    /// A publication or a subscription to examine afterwards.
    pub(super) replication: Option<replication::Subject>,
    /// Decoupled tables to drop.
    pub drops: Drops,
    /// The statement sets `coldfront.min_watermark`.
    pub(super) sets_watermark: bool,
    /// The statement is a DO or CALL, which can catch an error that leaves the transaction unable to commit.
    pub(super) is_block: bool,
    /// A snapshot was pushed for the statement and must be popped.
    pub(super) has_snapshot: bool,
    /// The nesting level of the settings that were changed for the statement.
    pub(super) settings: Option<i32>,
}

/// Relations that a statement drops.
#[derive(Default)]
pub struct Drops {
    pub entries: Vec<Table>,
    /// Whether to drop dependent objects too.
    pub(super) cascade: bool,
}

/// Replaces the plan's statement with a copy, because the original may be cached, and returns its utility statement.
pub(super) unsafe fn edit<'a, T>(plan: &mut Plan) -> &'a mut T {
    // SAFETY: the caller has checked the tag of the utility statement.
    unsafe {
        plan.statement = node::copy(plan.statement);
        &mut *(*plan.statement).utilityStmt.cast()
    }
}
