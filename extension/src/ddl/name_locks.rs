//! Looks up the table on which a handler is going to do privileged work.
//!
//! The registry and the extension's statements identify a table by its name. While a statement waits for a lock, its user
//! can move the table away in another session, and a table of another role can take that name. A handler therefore reads an
//! entry only after it has locked the relation whose privileges it has checked. What it leaves for after the statement
//! holds OIDs, and calls [`table`] again. `tests/repository/test_pending_work.py` checks that.

use pgrx::pg_sys::{self, Oid};

use crate::{
    catalog::{stable_names, table::Table},
    pg::{held_names, locks, xact},
};

/// Locks a relation, so that it keeps its name, and keeps schemas with other roles' relations from taking that of its schema.
pub fn lock(relation: Oid, mode: u32) {
    // A standby grants no strong lock, and the statement is going to fail for a better reason.
    locks::relation_in(relation, if xact::is_on_standby() { pg_sys::AccessShareLock } else { mode });
    stable_names::keep_schemas();
    held_names::hold(relation);
}

/// Like [`lock`], and describes the table to which the relation belongs then.
pub fn table(relation: Oid, mode: u32) -> Option<Table> {
    lock(relation, mode);
    Table::find(relation)
}
