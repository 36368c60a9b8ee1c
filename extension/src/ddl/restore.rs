//! Recognizes a session that is restoring a dump.

use std::cell::Cell;

use pgrx::pg_sys;

use crate::{
    pg::{catalog, config, privilege},
    table,
};

thread_local! {
    /// The relation that the last DROP of a restore named.
    pub(super) static CLEANED: Cell<pg_sys::Oid> = const { Cell::new(pg_sys::InvalidOid) };
}

/// Whether an administrator is running the output of pg_dump, which does not check function bodies.
pub fn is_restoring() -> bool {
    table::is_loading_dump()
        // pg_upgrade creates the objects of the extension one by one, and restores no rows.
        && !config::is_binary_upgrade()
        && privilege::is_administrator()
        && catalog::relation_oid("coldfront", "restore_step") != 0
}

/// Whether `--clean` is dropping this relation, in order to create it again.
pub fn is_cleaned(relation: pg_sys::Oid) -> bool {
    CLEANED.get() == relation && is_restoring()
}
