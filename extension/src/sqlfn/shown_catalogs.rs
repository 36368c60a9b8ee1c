//! The values that applications read in `pg_class` and `pg_stats`. See `catalog_queries::shown_catalogs`.
//!
//! Like a query of the catalog itself, these functions wait for no lock on a table, and do not contact the engine. Only a size
//! needs the lock that PostgreSQL takes for it.

use coldfront_core::sqlstate;
use pgrx::{
    IntoDatum, direct_function_call, pg_extern,
    pg_sys::{self, Oid},
};

use crate::{
    catalog::{lake_row_count, real_tables::is_real_table, table::Table},
    catalog_queries::shown_sizes::SIZE_FUNCTIONS,
    delta::shmem,
    engine::session,
    error::Error,
    fdw::analyze::partitioned::visible_lake,
    mesh,
    pg::{catalog, functions, handles::OpenRel, locks, subxact, syscache, tuples},
};

#[pg_extern]
fn _shown_reltuples(relation: Oid, stored: f32) -> f32 {
    let count = match catalog::relation_kind(relation) {
        b'r' | b'v' if Table::of(relation).is_some() => all_rows,
        b'p' => rows_of_partitions,
        _ => return stored,
    };
    // A lookup fails if another session drops a partition or a table meanwhile.
    let rows = subxact::attempt(|| count(relation)).flatten().map_or(stored, |rows| rows as f32);
    // A table that has never been analyzed keeps the value that says so, unless it is known to have rows.
    if rows > 0.0 || stored >= 0.0 { rows } else { stored }
}

/// The shown number of rows is current, so the number of pages that goes with it is too. It is never zero if there are rows.
#[pg_extern]
fn _shown_relpages(relation: Oid, stored: i32) -> i32 {
    let has_rows = || subxact::attempt(|| all_rows(relation)).flatten().is_some_and(|rows| rows > 0.0);
    if !is_real_table(relation) || !has_rows() {
        return stored;
    }
    let opened = locks::try_relation_in(relation, pg_sys::AccessShareLock)
        .then(|| Some(OpenRel::try_open(relation, pg_sys::NoLock)?.releasing(pg_sys::AccessShareLock)));
    opened.flatten().map_or(stored, |table| table.get().blocks() as i32).max(1)
}

/// Adds a page to the size of a table whose heap part has none. Whether it has rows is not asked, because that depends on the
/// snapshots with which it will be read, and on other programs that write to the lake.
#[pg_extern]
fn _shown_size(function: Oid, relation: Oid, fork: &str) -> Option<i64> {
    if !SIZE_FUNCTIONS.contains(&function.to_u32()) {
        let message = format!("coldfront: the function with the OID {} does not return a size", function.to_u32());
        Error::value(sqlstate::INVALID_PARAMETER, message).raise();
    }
    if !functions::may_execute(function) {
        let message = format!("permission denied for function {}", functions::name(function));
        Error::value(sqlstate::INSUFFICIENT_PRIVILEGE, message).raise();
    }
    // SAFETY: each function takes a regclass and returns a bigint, and only the first also takes a text.
    let (of_fork, size) = unsafe {
        let of_fork =
            direct_function_call::<i64>(pg_sys::pg_relation_size, &[relation.into_datum(), fork.into_datum()])?;
        let size = match function.to_u32() {
            pg_sys::F_PG_TABLE_SIZE => direct_function_call(pg_sys::pg_table_size, &[relation.into_datum()])?,
            pg_sys::F_PG_TOTAL_RELATION_SIZE => {
                direct_function_call(pg_sys::pg_total_relation_size, &[relation.into_datum()])?
            }
            _ => of_fork,
        };
        (of_fork, size)
    };
    // A read-only table is a view and has no ctid, so a program that then asks for its first block gets an error.
    let is_ours =
        || is_real_table(relation) || (catalog::relation_kind(relation) == b'v' && Table::of(relation).is_some());
    Some(size + if of_fork == 0 && fork == "main" && is_ours() { pg_sys::BLCKSZ.into() } else { 0 })
}

/// Returns NULL for the statistics of a heap part if others include the cold rows, and false for those others.
#[pg_extern]
fn _shown_inherited(relation: Oid, column: i16, stored: bool) -> Option<bool> {
    let is_ours = match catalog::table_of_index(relation) {
        Some(table) => is_real_table(table),
        None => is_real_table(relation) && syscache::class(relation).is_some_and(|class| !class.relhassubclass),
    };
    if !is_ours {
        return Some(stored);
    }
    let (cache, key) = (pg_sys::SysCacheIdentifier::STATRELATTINH, [relation.into(), column.into(), true.into()]);
    // SAFETY: the key of this cache is a relation, a column number and a boolean.
    let is_superseded = !stored && unsafe { tuples::cached(cache, key, |_| ()) }.is_some();
    (!is_superseded).then_some(false)
}

fn rows_of_partitions(table: Oid) -> Option<f64> {
    let mut leaves = catalog::with_descendants(table, pg_sys::NoLock);
    leaves.retain(|relation| catalog::relation_kind(*relation) != b'p');
    let rows = |leaf: &Oid| all_rows(*leaf).unwrap_or_else(|| catalog::analyzed_rows(*leaf));
    leaves.iter().copied().any(is_real_table).then(|| leaves.iter().map(rows).sum())
}

/// Returns `None` for a relation without cold rows.
fn all_rows(relation: Oid) -> Option<f64> {
    let table = Table::of(relation)?;
    let foreign_table = table.real_table.map_or(table.foreign_table, visible_lake)?;
    let analyzed = catalog::analyzed_rows(foreign_table);
    // Only an analysis notices the commits of other programs and servers.
    let prefers_analysis = analyzed > 0.0 && (Table::is_adopted(foreign_table) || mesh::is_member());
    Some(match lake_row_count::newest(&table.iceberg_table).filter(|_| !prefers_analysis) {
        Some(cold) => cold as f64 + heap_rows(&table),
        None if table.keeps_hot_rows() => analyzed + heap_rows(&table),
        // The analysis has counted the undrained rows too.
        None => analyzed.max(heap_rows(&table)),
    })
}

/// The stored count of a heap part includes drained rows until the next VACUUM or ANALYZE.
fn heap_rows(table: &Table) -> f64 {
    let stored = table.real_table.map_or(0.0, catalog::analyzed_rows);
    let is_written = |delta| session::with(|s| s.txn.delta_writes().iter().any(|(written, _)| *written == delta));
    let delta = table.delta.filter(|delta| !table.keeps_hot_rows() && !is_written(*delta));
    delta.and_then(shmem::rows_since_drain).map_or(stored, |undrained| stored.min(undrained as f64))
}

/// A table that is not registered keeps its mark, because its owner has to reset that option.
#[pg_extern]
fn _shown_reloptions(relation: Oid, mut stored: Vec<String>) -> Option<Vec<String>> {
    stored.retain(|option| option != "has_cold_rows=true" || Table::of(relation).is_none());
    Some(stored).filter(|options| !options.is_empty())
}

/// The definition of a tiered table is that of a heap table. With `USING iceberg`, a copy would be a decoupled table.
#[pg_extern]
fn _shown_relam(relation: Oid, stored: Oid) -> Oid {
    let is_tiered = is_real_table(relation)
        && Table::of(relation).is_some_and(|table| table.keeps_hot_rows() || table.has_hot_table());
    if is_tiered { pg_sys::HEAP_TABLE_AM_OID } else { stored }
}
