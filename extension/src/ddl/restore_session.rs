//! Recognizes a session that is restoring a dump.

use std::cell::Cell;

use pgrx::{pg_guard, pg_sys};

use crate::{
    pg::{catalog, config, locks, privilege},
    table,
};

/// The class of the lock that `coldfront._awaits_restore()` looks for.
const RESTORE_LOCK: u32 = 0x6366_7273;

thread_local! {
    /// The relation that the last DROP of a restore named.
    pub static CLEANED: Cell<pg_sys::Oid> = const { Cell::new(pg_sys::InvalidOid) };
}

/// Whether an administrator is running the output of pg_dump, which does not check function bodies.
pub fn is_restoring() -> bool {
    is_restoring_as_any_role() && privilege::is_administrator()
}

/// Like [`is_restoring`], but any role can claim this, so it must not give a role any privilege.
pub fn is_restoring_as_any_role() -> bool {
    table::is_loading_dump()
        // pg_upgrade creates the objects of the extension one by one, and restores no rows.
        && !config::is_binary_upgrade()
        && catalog::relation_oid("coldfront", "restore_step") != 0
}

/// Like [`is_restoring_as_any_role`], for the hook that runs a COPY FROM.
#[pg_guard]
pub extern "C-unwind" fn loads_rows() -> bool {
    is_restoring_as_any_role()
}

/// Keeps the archiver away from restored tables until this session ends.
pub fn delay_first_passes() {
    locks::share_in_database(RESTORE_LOCK);
}

/// Whether `--clean` is dropping this relation, in order to create it again.
pub fn is_cleaned(relation: pg_sys::Oid) -> bool {
    CLEANED.get() == relation && is_restoring()
}
