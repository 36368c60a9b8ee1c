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
    collections::{BTreeMap, BTreeSet},
    ffi::{CStr, CString},
    sync::Once,
};

use pgrx::{
    PgSqlErrorCode, ereport, pg_guard,
    pg_sys::{
        self, Datum, Oid,
        SysCacheIdentifier::{NAMESPACENAME, RELNAMENSP, RELOID},
    },
};

use super::{catalog, config, deadline::watch, handles::Snapshot, inval, syscache, tuples, xact};

/// The name of a schema, and that of a relation, in the database's encoding.
type Name = (CString, CString);

#[derive(Clone)]
struct Held {
    name: Name,
    relation: Oid,
    owner: Oid,
    subtransaction: u32,
    /// The schema, if this transaction had written the relation's row. Nobody else can rename the relation then, and its name
    /// may be a borrowed one, as that of a hot table is while it trades names with its table.
    own_in: Option<Oid>,
}

thread_local! {
    /// The names by their hash in the system cache. A transaction can hold thousands, so only those that an invalidation
    /// has named are verified.
    static HELD: RefCell<BTreeMap<u32, Vec<Held>>> = const { RefCell::new(BTreeMap::new()) };
    /// The hashes that have been invalidated. Zero stands for all, as in PostgreSQL.
    static INVALIDATED: RefCell<BTreeSet<u32>> = const { RefCell::new(BTreeSet::new()) };
    /// No held name belongs to a later subtransaction, so a retry loop need not walk all names at each rollback.
    static LATEST_SUBTRANSACTION: Cell<u32> = const { Cell::new(0) };
    static IS_VERIFYING: Cell<bool> = const { Cell::new(false) };
    static OUTLASTS_COMMITS: Cell<bool> = const { Cell::new(false) };
}

/// Notes the name of a relation until the transaction ends, or the current subtransaction is rolled back.
pub fn hold(relation: Oid) {
    watch::note_table(relation);
    watch_names();
    let Some((name, owner)) = current_name(relation) else { return };
    let (hash, own_in) = (hash_of(&name), has_own_row(relation).then(|| catalog::schema_of(relation)));
    HELD.with_borrow_mut(|all| {
        let same = all.entry(hash).or_default();
        if !same.iter().any(|held| held.relation == relation && held.name == name) {
            let subtransaction = xact::current_subxact();
            same.push(Held { name, relation, owner, subtransaction, own_in });
            LATEST_SUBTRANSACTION.set(LATEST_SUBTRANSACTION.get().max(subtransaction));
        }
    });
}

fn watch_names() {
    static WATCHED: Once = Once::new();
    extern "C-unwind" fn invalidated(_argument: Datum, cache: i32, hash: u32) {
        let hash = if cache == RELNAMENSP as i32 { hash } else { 0 };
        if holds_any() {
            INVALIDATED.with_borrow_mut(|hashes| hashes.insert(hash));
        }
    }
    WATCHED.call_once(|| {
        for cache in [RELNAMENSP, NAMESPACENAME] {
            // SAFETY: the callback is a static function that cannot fail.
            unsafe { pg_sys::CacheRegisterSyscacheCallback(cache as i32, Some(invalidated), Datum::null()) };
        }
    });
}

fn hash_of((schema, name): &Name) -> u32 {
    let (schema, none) = (catalog::schema_oid(schema).unwrap_or(Oid::INVALID), Datum::null());
    // SAFETY: the keys of this cache are a C string and an OID.
    unsafe { pg_sys::GetSysCacheHashValue(RELNAMENSP as i32, name.as_ptr().into(), schema.into(), none, none) }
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
        INVALIDATED.take();
    }
    // The next transaction numbers its subtransactions anew, and has written no row.
    LATEST_SUBTRANSACTION.set(0);
    HELD.with_borrow_mut(|all| {
        all.values_mut().flatten().for_each(|held| (held.subtransaction, held.own_in) = (0, None))
    });
}

/// Forgets the names of work that has been rolled back.
pub fn forget_from(subtransaction: u32) {
    if LATEST_SUBTRANSACTION.get() < subtransaction {
        return;
    }
    HELD.with_borrow_mut(|all| {
        all.retain(|_, same| {
            same.retain(|held| held.subtransaction < subtransaction);
            !same.is_empty()
        });
    });
}

/// Forgets the names in a schema that the client has just given its name, and so another meaning on purpose.
pub fn release_schema(schema: &str) {
    HELD.with_borrow_mut(|all| {
        all.values_mut().for_each(|same| same.retain(|held| held.name.0.to_bytes() != schema.as_bytes()));
    });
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
    if INVALIDATED.with_borrow(BTreeSet::is_empty) && !IS_VERIFYING.get() {
        return;
    }
    // The caller may catch an error and go on, so all names count as invalidated until this has succeeded.
    let (hashes, was_interrupted) = (INVALIDATED.take(), IS_VERIFYING.replace(true));
    let are_all_concerned = was_interrupted || hashes.contains(&0);
    let concerned: Vec<Held> = HELD.with_borrow(|all| match are_all_concerned {
        true => all.values().flatten().cloned().collect(),
        false => hashes.iter().filter_map(|hash| all.get(hash)).flatten().cloned().collect(),
    });
    if let Some(held) = concerned.iter().find(|held| held.is_taken()) {
        fail(&format!("a relation of another role has taken the name {}", describe(&held.name)));
    }
    IS_VERIFYING.set(false);
    if are_all_concerned {
        // The hash includes the OID of the schema, and another schema may have its name now.
        let mut all = BTreeMap::<u32, Vec<Held>>::new();
        concerned.into_iter().for_each(|held| all.entry(hash_of(&held.name)).or_default().push(held));
        HELD.set(all);
    }
}

impl Held {
    fn is_taken(&self) -> bool {
        let holder = holder_of(&self.name);
        ![self.relation, Oid::INVALID].contains(&holder)
            && ![self.owner, catalog::owner(self.relation)].contains(&catalog::owner(holder))
            && self.own_in != Some(catalog::schema_of(holder))
            && !is_own_work(holder)
    }
}

fn holder_of((schema, name): &Name) -> Oid {
    // SAFETY: the name is a C string, and a missing relation gives an invalid OID.
    catalog::schema_oid(schema)
        .map_or(Oid::INVALID, |schema| unsafe { pg_sys::get_relname_relid(name.as_ptr(), schema) })
}

fn has_own_row(relation: Oid) -> bool {
    // SAFETY: the cache has one key, which is an OID.
    unsafe { tuples::cached(RELOID, [relation.into()], |row| row.version().is_uncommitted()) }.unwrap_or(false)
}

/// Whether this transaction has created, renamed or moved a relation.
fn is_own_work(relation: Oid) -> bool {
    // Another transaction could rename the relation between the two reads, unless this one has written its row.
    let place = |snapshot: Snapshot<'_>| row_in(snapshot, CLASSES, relation);
    has_own_row(relation) && xact::with_snapshot_before(0, place) != place(Snapshot::including_own_changes())
}

/// Also returns the owner.
fn current_name(relation: Oid) -> Option<(Name, Oid)> {
    let class = syscache::class(relation)?;
    let schema = syscache::read(class.relnamespace, |schema: &pg_sys::FormData_pg_namespace| schema.nspname)?;
    // SAFETY: a value of type `name` ends with a zero byte.
    let [schema, name] = [schema, class.relname].map(|name| unsafe { CStr::from_ptr(name.data.as_ptr()) }.to_owned());
    Some(((schema, name), class.relowner))
}

/// Each catalog with its index on the OID.
const CLASSES: (Oid, u32) = (pg_sys::RelationRelationId, pg_sys::ClassOidIndexId);
const SCHEMAS: (Oid, u32) = (pg_sys::NamespaceRelationId, pg_sys::NamespaceOidIndexId);

/// Returns the second and the third column, which in `pg_class` are the name and the schema.
fn row_in(snapshot: Snapshot<'_>, (catalog, index): (Oid, u32), object: Oid) -> Option<(CString, Oid)> {
    // SAFETY: the column has the type `name`, which ends with a zero byte.
    let name = |row: &tuples::Row| row.get(2).map(|name| unsafe { CStr::from_ptr(name.cast_mut_ptr()) }.to_owned());
    tuples::matching((catalog, index.into()), (1, object), Some(snapshot), |row| Some((name(row)?, row.oid(3))))
        .pop()?
}

fn name_in(snapshot: Snapshot<'_>, relation: Oid) -> Option<Name> {
    let (name, schema) = row_in(snapshot, CLASSES, relation)?;
    Some((row_in(snapshot, SCHEMAS, schema)?.0, name))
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
