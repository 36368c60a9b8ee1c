//! Keeps an ordinary role from redirecting the names in a privileged statement.
//!
//! The extension's statements name their tables, and `ALTER SCHEMA … RENAME` waits for no lock on a table. The owner of
//! two schemas could therefore swap their names after `ALTER TABLE a.t OWNER TO …` has been composed, and a superuser
//! would give away another role's table. Such a swap gains something only if it moves a relation of another role, so
//! only the rename of a schema with such a relation waits for privileged work.

use std::{
    ffi::CString,
    time::{Duration, Instant},
};

use pgrx::pg_sys;

use crate::{
    error::{Error, Result},
    pg::{
        catalog, interrupts, inval, locks, privilege,
        scans::{Key, KeyScan},
    },
};

const LOCK_CLASS: u32 = 0x6366_736e;
const WAIT: Duration = Duration::from_secs(5);
const PAUSE_MS: i64 = 10;

/// Prevents those renames until the transaction ends. Names must be looked up after this call.
pub fn keep() {
    locks::share_in_database_xact(LOCK_CLASS);
    inval::accept();
}

/// Like [`keep`], until the session ends.
pub fn keep_for_session() {
    locks::share_in_database(LOCK_CLASS);
    inval::accept();
}

/// Waits until the current user may rename a schema. It does not join the queue of the lock, where it would block
/// the further sessions of an archive pass for whose first session it waits.
pub fn before_rename(schema: &str) -> Result<()> {
    if privilege::is_administrator() || !has_relations_of_others(schema) {
        return Ok(());
    }
    let deadline = Instant::now() + WAIT;
    while !locks::try_exclude_in_database(LOCK_CLASS) {
        if Instant::now() > deadline {
            return Err(Error::refused(
                "55P03",
                format!("coldfront: cannot rename schema {schema} while tables are being tiered or maintained"),
                "The schema has relations of other roles. Try again later, or have a superuser rename it.",
            ));
        }
        interrupts::wait_latch(PAUSE_MS);
        interrupts::serve();
    }
    Ok(())
}

/// This reads the current catalog, because the transaction's snapshot could miss a relation.
fn has_relations_of_others(schema: &str) -> bool {
    let Some(schema) = CString::new(schema).ok().and_then(|name| catalog::schema_oid(&name)) else { return false };
    let key = Key::oid(pg_sys::Anum_pg_class_relnamespace as i16, schema);
    let owners = catalog::with_relation(pg_sys::RelationRelationId, pg_sys::AccessShareLock, |classes| {
        KeyScan::begin(classes, None, None, &[key]).collect(|row| row.oid(pg_sys::Anum_pg_class_relowner as _))
    });
    owners.into_iter().any(|owner| !privilege::has_privileges_of(privilege::current_user(), owner))
}
