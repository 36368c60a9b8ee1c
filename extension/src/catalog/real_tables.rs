//! Recognizes real tables, which use the access method `iceberg`, and pairs each with its foreign table.
//!
//! The registry pairs them by name, which for a cold partition is that of its tiered table. The base table of a view has the
//! name of its foreign table. A pair lasts until one of the two is dropped, so it is cached by OID.

use std::{
    cell::{Cell, RefCell},
    collections::HashMap,
};

use pgrx::pg_sys;

use super::registry;
use crate::pg::{catalog, inval, partition};

/// The schema of the base tables.
pub const BASE_SCHEMA: &str = "coldfront_base";

thread_local! {
    /// The routine of the access method, or null until this process has opened a real table.
    static ROUTINE: Cell<*const pg_sys::TableAmRoutine> = const { Cell::new(std::ptr::null()) };
    static REAL_TABLES: RefCell<HashMap<pg_sys::Oid, pg_sys::Oid>> = RefCell::default();
    /// The foreign tables that have no real table. Each entry is valid until any relation changes.
    static UNPAIRED: RefCell<HashMap<pg_sys::Oid, u64>> = RefCell::default();
    static FOREIGN_TABLES: RefCell<HashMap<pg_sys::Oid, pg_sys::Oid>> = RefCell::default();
}

/// Attribute numbers of the registry.
const NAME_COLUMNS: [i32; 4] = [1, 2, 4, 5];

/// Returns the routine of the access method, which `create` builds once.
pub fn routine(create: fn() -> pg_sys::TableAmRoutine) -> *const pg_sys::TableAmRoutine {
    if !may_be_open() {
        ROUTINE.set(Box::leak(Box::new(create())));
    }
    ROUTINE.get()
}

/// Whether this process has ever opened a real table. Hooks do nothing until then.
pub fn may_be_open() -> bool {
    !ROUTINE.get().is_null()
}

/// # Safety
/// The relation is open.
pub unsafe fn is_real(relation: pg_sys::Relation) -> bool {
    // SAFETY: the relation is open.
    may_be_open() && unsafe { (*relation).rd_tableam } == ROUTINE.get()
}

/// Like [`is_real`], for a relation that need not be locked or exist.
pub fn is_real_table(relation: pg_sys::Oid) -> bool {
    // SAFETY: the tuple is pinned until it is released.
    unsafe {
        let tuple = pg_sys::SearchSysCache1(pg_sys::SysCacheIdentifier::RELOID as i32, relation.into());
        if tuple.is_null() {
            return false;
        }
        let class = &*pg_sys::GETSTRUCT(tuple).cast::<pg_sys::FormData_pg_class>();
        let (kind, method) = (class.relkind as u8, class.relam);
        pg_sys::ReleaseSysCache(tuple);
        kind == b'r'
            && method != pg_sys::HEAP_TABLE_AM_OID
            && method == pg_sys::get_table_am_oid(c"iceberg".as_ptr(), true)
    }
}

/// Whether a relation is the real table behind a view.
pub fn is_base_table(table: pg_sys::Oid) -> bool {
    is_real_table(table) && catalog::schema_and_name(table).0 == BASE_SCHEMA
}

/// Returns the foreign table of a real table, unless the registry lacks it.
pub fn foreign_table(table: pg_sys::Oid) -> Option<pg_sys::Oid> {
    cached(&FOREIGN_TABLES, table, || {
        let owners: Vec<_> =
            [table].into_iter().chain(partition::parent(table)).map(catalog::schema_and_name).collect();
        let [_, _, foreign, _] = registered(|names| {
            owners.iter().any(|(schema, name)| match schema == BASE_SCHEMA {
                true => names[2] == *name,
                false => names[0] == *schema && names[1] == *name,
            })
        })?;
        Some(catalog::relation_oid("coldfront_cold", &foreign).into())
    })
}

/// Returns the real table whose cold rows a foreign table reads.
pub fn of_foreign_table(foreign_table: pg_sys::Oid) -> Option<pg_sys::Oid> {
    let changes = inval::changes();
    if UNPAIRED.with_borrow(|all| all.get(&foreign_table) == Some(&changes)) {
        return None;
    }
    let relation = cached(&REAL_TABLES, foreign_table, || {
        let (_, foreign) = catalog::schema_and_name(foreign_table);
        if let base @ 1.. = catalog::relation_oid(BASE_SCHEMA, &foreign) {
            return Some(base.into());
        }
        let [schema, name, ..] = registered(|names| names[2] == foreign)?;
        match catalog::relation_oid(&schema, &name).into() {
            tiered if catalog::relation_kind(tiered) == b'p' => {
                partition::children(tiered).into_iter().find(|child| is_real_table(*child))
            }
            relation => Some(relation),
        }
    })?;
    is_real_table(relation).then_some(relation).or_else(|| {
        REAL_TABLES.with_borrow_mut(|all| all.remove(&foreign_table));
        UNPAIRED.with_borrow_mut(|all| all.insert(foreign_table, changes));
        None
    })
}

/// Whether a relation is a real table that is tiered by rows.
pub fn keeps_hot_rows(table: pg_sys::Oid) -> bool {
    is_real_table(table) && foreign_table(table).is_some_and(catalog::keeps_hot_rows)
}

/// Whether a relation is the real table that holds the cold rows of a tiered table.
pub fn is_cold_partition(table: pg_sys::Oid) -> bool {
    is_real_table(table)
        && partition::parent(table).and_then(|_| foreign_table(table)).is_some_and(|foreign_table| {
            let (_, foreign) = catalog::schema_and_name(foreign_table);
            registered(|names| names[2] == foreign && !names[3].is_empty()).is_some()
        })
}

/// Returns the schema and the name of the view of a base table. This runs no query.
pub fn view_name(table: pg_sys::Oid) -> Option<(String, String)> {
    let (_, name) = catalog::schema_and_name(table);
    registered(|names| names[2] == name).map(|[schema, view, ..]| (schema, view))
}

/// Returns the registry entry of a real table.
pub fn entry(table: pg_sys::Oid) -> Option<registry::Entry> {
    registry::find(is_real_table(table).then(|| foreign_table(table))??)
}

fn cached(
    cache: &'static std::thread::LocalKey<RefCell<HashMap<pg_sys::Oid, pg_sys::Oid>>>,
    key: pg_sys::Oid,
    look_up: impl Fn() -> Option<pg_sys::Oid>,
) -> Option<pg_sys::Oid> {
    let exists = |relation: &pg_sys::Oid| catalog::relation_kind(*relation) != 0;
    cache.with_borrow(|cache| cache.get(&key).copied()).filter(exists).or_else(|| {
        // The registry may already show a rename that the system caches do not.
        let found = look_up().filter(exists).or_else(|| {
            // SAFETY: a transaction is in progress.
            unsafe { pg_sys::AcceptInvalidationMessages() };
            look_up().filter(exists)
        })?;
        cache.with_borrow_mut(|cache| cache.insert(key, found));
        Some(found)
    })
}

/// Returns the schema, the relation, the foreign table and the hot table of the first matching entry, whatever the
/// transaction's snapshot is. It uses no index, because pg_upgrade creates those last.
fn registered(matches: impl Fn(&[String; 4]) -> bool) -> Option<[String; 4]> {
    let registry = registry::oid()?;
    // SAFETY: the registry is open during the scan, and its columns are names. A NULL is read as an empty one.
    unsafe {
        let registry = pg_sys::table_open(registry, pg_sys::AccessShareLock as i32);
        let (no_index, latest) = (pg_sys::InvalidOid, std::ptr::null_mut());
        let scan = pg_sys::systable_beginscan(registry, no_index, false, latest, 0, std::ptr::null_mut());
        let names = |row: pg_sys::HeapTuple| {
            NAME_COLUMNS.map(|column| {
                catalog::text(pg_sys::heap_getattr(row, column, (*registry).rd_att, &mut false).cast_mut_ptr())
            })
        };
        let found = std::iter::from_fn(|| Some(pg_sys::systable_getnext(scan)).filter(|row| !row.is_null()))
            .map(names)
            .find(matches);
        pg_sys::systable_endscan(scan);
        pg_sys::table_close(registry, pg_sys::AccessShareLock as i32);
        found
    }
}
