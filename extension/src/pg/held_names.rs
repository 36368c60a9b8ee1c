//! Fails privileged work if a relation of another role takes the name of a relation that the work concerns.
//!
//! The registry and the extension's statements name their tables, and PostgreSQL resolves a name again after each wait for
//! a lock. An owner can make the work on its table wait, and meanwhile rename or drop the table, a part of it, or its schema.
//! If another role then creates a table of that name, the work would alter, drop or tier that table.
//!
//! Locks cannot prevent this everywhere, because a schema is renamed without one, and because an early lock on a table
//! deadlocks with migrations. The work therefore notes its names, and they are verified before each statement in the gate,
//! before PostgreSQL changes or drops any object, and before the commit. The error undoes whatever has been done by then.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    ffi::{CStr, CString},
};

use pgrx::{
    PgSqlErrorCode, ereport, pg_guard,
    pg_sys::{self, Oid},
};

use super::{catalog, config, handles::Snapshot, inval, syscache, tuples, xact};

/// The name of a schema, and that of a relation, in the database's encoding.
type Name = (CString, CString);

thread_local! {
    /// The owner of each relation when it was noted, by the relation's OID and its name at that time.
    static HELD: RefCell<BTreeMap<(u32, Name), Oid>> = const { RefCell::new(BTreeMap::new()) };
    /// The number of invalidations that this process had received when it last verified the names.
    static VERIFIED_AT: Cell<u64> = const { Cell::new(0) };
    static OUTLASTS_COMMITS: Cell<bool> = const { Cell::new(false) };
}

/// Notes the name of a relation until the transaction ends.
pub fn hold(relation: Oid) {
    if let Some((name, owner)) = current_name(relation) {
        HELD.with_borrow_mut(|held| _ = held.entry((relation.to_u32(), name)).or_insert(owner));
    }
}

/// Like [`hold`], for work that reads the name with a query. An older snapshot must not show it another one.
pub fn hold_for_queries(relation: Oid) {
    hold(relation);
    if xact::has_transaction_snapshot()
        && let Some(seen) = Snapshot::of_transaction(|snapshot| name_in(snapshot, relation))
        && current_name(relation).is_some_and(|(name, _)| name != seen)
    {
        fail(&format!("{} was renamed after the snapshot of this transaction", describe(&seen)));
    }
}

/// Runs a procedure, whose variables keep their names when it commits.
pub fn across_commits<T>(run: impl FnOnce() -> T) -> T {
    config::with_local(&OUTLASTS_COMMITS, true, run)
}

pub fn end_transaction(committed: bool) {
    if !(committed && OUTLASTS_COMMITS.get()) {
        HELD.take();
    }
}

pub fn holds_any() -> bool {
    HELD.with_borrow(|held| !held.is_empty())
}

/// Like [`verify`], after queries that may have seen changes of which the system caches do not know yet.
pub fn verify_latest() {
    if holds_any() {
        inval::accept();
        verify();
    }
}

/// Raises an error if a name now means a relation of another role. This transaction may have given it to one itself.
#[pg_guard]
pub extern "C-unwind" fn verify() {
    // SAFETY: only the backend's single thread accesses the counter.
    let received = unsafe { pg_sys::SharedInvalidMessageCounter };
    if received == VERIFIED_AT.get() {
        return;
    }
    for ((relation, name), owner) in HELD.with_borrow(Clone::clone) {
        let (relation, holder) = (Oid::from(relation), holder_of(&name));
        if ![relation, Oid::INVALID].contains(&holder)
            && ![owner, catalog::owner(relation)].contains(&catalog::owner(holder))
            && !is_own_work(holder, &name)
        {
            fail(&format!("a relation of another role has taken the name {}", describe(&name)));
        }
    }
    VERIFIED_AT.set(received);
}

fn holder_of((schema, name): &Name) -> Oid {
    // SAFETY: the name is a C string, and a missing relation gives an invalid OID.
    catalog::schema_oid(schema)
        .map_or(Oid::INVALID, |schema| unsafe { pg_sys::get_relname_relid(name.as_ptr(), schema) })
}

/// Whether a relation has got a name from this transaction.
fn is_own_work(relation: Oid, name: &Name) -> bool {
    xact::with_snapshot_before(0, |snapshot| name_in(snapshot, relation)).as_ref() != Some(name)
}

/// Also returns the owner.
fn current_name(relation: Oid) -> Option<(Name, Oid)> {
    let class = syscache::class(relation)?;
    let schema = syscache::read(class.relnamespace, |schema: &pg_sys::FormData_pg_namespace| schema.nspname)?;
    // SAFETY: a value of type `name` ends with a zero byte.
    let [schema, name] = [schema, class.relname].map(|name| unsafe { CStr::from_ptr(name.data.as_ptr()) }.to_owned());
    Some(((schema, name), class.relowner))
}

fn name_in(snapshot: Snapshot<'_>, relation: Oid) -> Option<Name> {
    // Both catalogs begin with the OID and the name. The third column of `pg_class` is the schema.
    let read = |catalog: Oid, index: u32, object: Oid| {
        // SAFETY: the column has the type `name`, which ends with a zero byte.
        let name = |row: &tuples::Row| row.get(2).map(|name| unsafe { CStr::from_ptr(name.cast_mut_ptr()) }.to_owned());
        tuples::matching((catalog, index.into()), (1, object), Some(snapshot), |row| Some((name(row)?, row.oid(3))))
            .pop()?
    };
    let (name, schema) = read(pg_sys::RelationRelationId, pg_sys::ClassOidIndexId, relation)?;
    Some((read(pg_sys::NamespaceRelationId, pg_sys::NamespaceOidIndexId, schema)?.0, name))
}

fn describe((schema, name): &Name) -> String {
    format!("{}.{}", schema.to_string_lossy(), name.to_string_lossy())
}

fn fail(cause: &str) {
    ereport!(
        ERROR,
        PgSqlErrorCode::ERRCODE_T_R_SERIALIZATION_FAILURE,
        format!("coldfront: could not serialize access, because {cause}"),
        "The transaction might succeed if it is retried."
    );
}
