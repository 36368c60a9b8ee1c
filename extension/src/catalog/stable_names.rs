//! Keeps an ordinary role from redirecting the names in a privileged statement.
//!
//! The extension's statements name their tables, and `ALTER SCHEMA … RENAME` waits for no lock on a table. The owner of
//! two schemas could therefore swap their names after `ALTER TABLE a.t OWNER TO …` has been composed, and a superuser
//! would give away another role's table. DDL also names types, functions and operators, for which a rename, an overload or a
//! cast has the same effect.
//!
//! Such a change gains something only if it concerns a definition of another role, so only then does it wait for privileged
//! work. It excludes that work only while it commits, because nobody else sees it before, and an idle transaction must not
//! stop the maintenance of all tables.

use std::{
    cell::RefCell,
    ffi::CString,
    time::{Duration, Instant},
};

use coldfront_core::sqlstate;
use pgrx::{
    pg_guard,
    pg_sys::{self, ObjectAccessType as Access, Oid},
};

use super::registry;
use crate::{
    error::{Error, Result},
    pg::{
        catalog, functions, interrupts, inval, locks, privilege,
        scans::{Key, KeyScan},
        syscache, xact,
    },
};

/// All work holds this lock. A pass does so for its whole length.
const SCHEMAS_LOCK: u32 = 0x6366_736e;
/// Only single transactions hold this lock, so that a pass does not delay a migration.
const CODE_LOCK: u32 = 0x6366_636e;
const WAIT: Duration = Duration::from_secs(5);
const PAUSE_MS: i64 = 10;
const IS_RELIED_ON: &str = include_str!("../../sql/query/name_is_relied_on.sql");

/// An object that an ordinary role has created or altered.
struct Change {
    class: Oid,
    object: Oid,
    user: Oid,
    /// The schema and the name of an altered object.
    former: Option<(Oid, String)>,
}

thread_local! {
    static CHANGES: RefCell<Vec<Change>> = const { RefCell::new(Vec::new()) };
}

/// Prevents those changes until the transaction ends. Names must be looked up after this call.
pub fn keep() {
    locks::share_in_database_xact(CODE_LOCK);
    keep_schemas();
}

/// Like [`keep`], for work that runs no DDL.
pub fn keep_schemas() {
    locks::share_in_database_xact(SCHEMAS_LOCK);
    inval::accept();
}

/// Keeps the names of schemas until the session ends.
pub fn keep_for_session() {
    locks::share_in_database(SCHEMAS_LOCK);
    inval::accept();
}

/// Notes that the current user has given a schema this name, and fails early if the commit would.
pub fn schema_renamed(name: &str) -> Result<()> {
    xact::see_last_command();
    let schema = CString::new(name).ok().and_then(|name| catalog::schema_oid(&name));
    let Some(object) = schema.filter(|_| !privilege::is_administrator()) else { return Ok(()) };
    let change = Change { class: pg_sys::NamespaceRelationId, object, user: privilege::current_user(), former: None };
    if has_relations_of_others(object, change.user) {
        change.exclude_work(SCHEMAS_LOCK)?;
        locks::admit_in_database(SCHEMAS_LOCK);
    }
    CHANGES.with_borrow_mut(|changes| changes.push(change));
    Ok(())
}

/// Whether [`code_stored`] must see the changes of this catalog.
pub fn is_code(class: Oid) -> bool {
    [pg_sys::ProcedureRelationId, pg_sys::OperatorRelationId, pg_sys::TypeRelationId, catalog::CASTS].contains(&class)
}

/// Notes a function, an operator, a type or a cast that is being created or altered. The system cache still has its former
/// row.
#[pg_guard]
pub extern "C-unwind" fn code_stored(access: Access::Type, class: Oid, object: Oid) {
    if xact::can_use_engine() && !privilege::is_administrator() && registry::exists() {
        let former = name_of(class, object).filter(|_| access == Access::OAT_POST_ALTER);
        let change = Change { class, object, user: privilege::current_user(), former };
        CHANGES.with_borrow_mut(|changes| changes.push(change));
    }
}

fn name_of(class: Oid, object: Oid) -> Option<(Oid, String)> {
    use pg_sys::{FormData_pg_operator as Operator, FormData_pg_proc as Function, FormData_pg_type as Type};
    match class {
        pg_sys::ProcedureRelationId => syscache::read(object, |it: &Function| (it.pronamespace, it.proname)),
        pg_sys::OperatorRelationId => syscache::read(object, |it: &Operator| (it.oprnamespace, it.oprname)),
        pg_sys::TypeRelationId => syscache::read(object, |it: &Type| (it.typnamespace, it.typname)),
        _ => None,
    }
    .map(|(schema, name)| (schema, catalog::name(&name)))
}

/// Waits until the transaction's changes may become visible.
pub fn before_commit() -> Result<()> {
    take_critical().try_for_each(|(change, lock)| change.exclude_work(lock))
}

/// A prepared transaction would keep the lock for any length of time.
pub fn before_prepare() -> Result<()> {
    take_critical().next().map_or(Ok(()), |(change, _)| {
        Err(Error::refused(
            sqlstate::FEATURE_NOT_SUPPORTED,
            format!("coldfront: cannot prepare a transaction that has changed {}", change.describe()),
            "That concerns relations of other roles. Commit the change directly, or have a superuser make it.",
        ))
    })
}

pub fn end_transaction() {
    CHANGES.take();
}

/// Returns the changes that concern other roles, each with the lock that it needs.
fn take_critical() -> impl Iterator<Item = (Change, u32)> {
    let changes = CHANGES.take();
    if !changes.is_empty() {
        xact::see_last_command();
    }
    changes.into_iter().filter_map(|change| change.lock().map(|lock| (change, lock)))
}

impl Change {
    fn lock(&self) -> Option<u32> {
        let is_schema = self.class == pg_sys::NamespaceRelationId;
        if is_schema && has_relations_of_others(self.object, self.user) {
            return Some(SCHEMAS_LOCK);
        }
        let name = name_of(self.class, self.object);
        let is_renamed = is_schema || (self.former.is_some() && self.former != name);
        // This spares nearly all DDL the query. The parser takes the call of a function for a cast if a type has its name.
        let has_namesake = name.is_some_and(|(_, name)| match self.class {
            pg_sys::OperatorRelationId => true,
            class => functions::count_named(&name) > usize::from(class == pg_sys::ProcedureRelationId),
        });
        let is_new_overload = self.former.is_none() && has_namesake;
        let arguments = [self.class.into(), self.object.into(), is_renamed.into(), self.user.into()];
        let is_relied_on = || {
            privilege::as_bootstrap_superuser(|| {
                xact::with_newest_snapshot(|snapshot| xact::finds_row(snapshot, IS_RELIED_ON, &arguments))
            })
        };
        ((is_renamed || is_new_overload || self.class == catalog::CASTS) && is_relied_on()).then_some(CODE_LOCK)
    }

    /// This does not join the queue of the lock, where it would block the further sessions of an archive pass for whose first
    /// session it waits.
    fn exclude_work(&self, lock: u32) -> Result<()> {
        let deadline = Instant::now() + WAIT;
        while !locks::try_exclude_in_database(lock) {
            if Instant::now() > deadline {
                return Err(Error::refused(
                    "55P03",
                    format!("coldfront: cannot change {} while tables are being tiered or maintained", self.describe()),
                    "That concerns relations of other roles. Try again later, or have a superuser make the change.",
                ));
            }
            interrupts::wait_latch(PAUSE_MS);
            interrupts::serve();
        }
        Ok(())
    }

    fn describe(&self) -> String {
        catalog::describe(self.class, self.object)
    }
}

/// This reads the current catalog, because the transaction's snapshot could miss a relation.
fn has_relations_of_others(schema: Oid, user: Oid) -> bool {
    let key = Key::oid(pg_sys::Anum_pg_class_relnamespace as i16, schema);
    let owners = catalog::with_relation(pg_sys::RelationRelationId, pg_sys::AccessShareLock, |classes| {
        KeyScan::begin(classes, None, None, &[key]).collect(|row| row.oid(pg_sys::Anum_pg_class_relowner as _))
    });
    owners.into_iter().any(|owner| !privilege::has_privileges_of(user, owner))
}
