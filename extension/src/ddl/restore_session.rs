//! Recognizes a session that is restoring a dump.

use std::{
    cell::Cell,
    ffi::{CStr, c_char},
};

use pgrx::{pg_guard, pg_sys};

use super::syntax;
use crate::{
    pg::{catalog, config, handles::OpenRel, locks, privilege, tree::Tree},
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

/// Whether a statement is the TRUNCATE with which a parallel restore begins to load a table that it has just created. It may
/// have loaded the cold rows already, which must stay.
///
/// A session that has run a dump with `\i` has the same settings, but psql sends nothing after the semicolon.
pub fn prepares_load(statement: Tree, client_text: Option<*const c_char>) -> bool {
    let Some((truncate, text)) = statement.downcast::<pg_sys::TruncateStmt>().zip(client_text) else { return false };
    // SAFETY: the text of a statement is a C string.
    let text = unsafe { CStr::from_ptr(text) }.to_bytes();
    let is_new = |range| {
        let table = syntax::resolve(range);
        catalog::relation_kind(table) == b'r' && OpenRel::briefly(table, pg_sys::AccessShareLock).get().blocks() == 0
    };
    text.starts_with(b"TRUNCATE TABLE ONLY ")
        && text.ends_with(b";\n\n")
        && is_restoring_as_any_role()
        && truncate.relations().exactly().is_some_and(|[only]| is_new(only))
}

/// Keeps the archiver away from restored tables until this session ends.
pub fn delay_first_passes() {
    locks::share_in_database(RESTORE_LOCK);
}

/// Whether `--clean` is dropping this relation, in order to create it again.
pub fn is_cleaned(relation: pg_sys::Oid) -> bool {
    CLEANED.get() == relation && is_restoring()
}
