//! Keeps an ordinary role from redirecting the names in a privileged statement.
//!
//! The extension's statements name their tables, and `ALTER SCHEMA … RENAME` waits for no lock on a table. The owner of
//! two schemas could therefore swap their names after `ALTER TABLE a.t OWNER TO …` has been composed, and a superuser
//! would give away another role's table. Such a swap gains something only if it moves a relation of another role, so
//! only the rename of a schema with such a relation waits for privileged work. It excludes that work only while it
//! commits, because nobody else sees it before, and an idle transaction must not stop the maintenance of all tables.

use std::{
    cell::RefCell,
    ffi::CString,
    time::{Duration, Instant},
};

use coldfront_core::sqlstate;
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

thread_local! {
    /// The schemas that the transaction has renamed, each with the ordinary role that did so.
    static RENAMED: RefCell<Vec<(pg_sys::Oid, pg_sys::Oid)>> = const { RefCell::new(Vec::new()) };
}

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

/// Notes that the current user is about to rename a schema, and fails early if the commit would.
pub fn before_rename(name: &str) -> Result<()> {
    let schema = CString::new(name).ok().and_then(|name| catalog::schema_oid(&name));
    let Some(schema) = schema.filter(|_| !privilege::is_administrator()) else { return Ok(()) };
    RENAMED.with_borrow_mut(|renamed| renamed.push((schema, privilege::current_user())));
    if has_relations_of_others(schema, privilege::current_user()) {
        exclude_work(schema)?;
        locks::admit_in_database(LOCK_CLASS);
    }
    Ok(())
}

fn take_critical_rename() -> Option<pg_sys::Oid> {
    RENAMED.take().into_iter().find(|(schema, user)| has_relations_of_others(*schema, *user)).map(|(schema, _)| schema)
}

/// Waits until the transaction's renames may become visible.
pub fn before_commit() -> Result<()> {
    take_critical_rename().map_or(Ok(()), exclude_work)
}

/// A prepared transaction would keep the lock for any length of time.
pub fn before_prepare() -> Result<()> {
    take_critical_rename().map_or(Ok(()), |schema| {
        let schema = catalog::schema_name(schema);
        Err(Error::refused(
            sqlstate::FEATURE_NOT_SUPPORTED,
            format!("coldfront: cannot prepare a transaction that has renamed schema {schema}"),
            "The schema has relations of other roles. Commit the rename directly, or have a superuser rename it.",
        ))
    })
}

pub fn end_transaction() {
    RENAMED.take();
}

/// This does not join the queue of the lock, where it would block the further sessions of an archive pass for whose first
/// session it waits.
fn exclude_work(schema: pg_sys::Oid) -> Result<()> {
    let deadline = Instant::now() + WAIT;
    while !locks::try_exclude_in_database(LOCK_CLASS) {
        if Instant::now() > deadline {
            let schema = catalog::schema_name(schema);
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
fn has_relations_of_others(schema: pg_sys::Oid, user: pg_sys::Oid) -> bool {
    let key = Key::oid(pg_sys::Anum_pg_class_relnamespace as i16, schema);
    let owners = catalog::with_relation(pg_sys::RelationRelationId, pg_sys::AccessShareLock, |classes| {
        KeyScan::begin(classes, None, None, &[key]).collect(|row| row.oid(pg_sys::Anum_pg_class_relowner as _))
    });
    owners.into_iter().any(|owner| !privilege::has_privileges_of(user, owner))
}
