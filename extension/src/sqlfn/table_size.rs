//! Reports the size of a relation in PostgreSQL and in the lake.

use pgrx::{iter::TableIterator, name, pg_extern, pg_sys};

use crate::{
    delta,
    deparse::time_travel,
    engine::session,
    error::OrRaise,
    pg::{catalog, locks, privilege},
};

#[pg_extern]
fn table_size(
    relation: pg_sys::Oid,
) -> TableIterator<'static, (name!(heap_bytes, i64), name!(lake_bytes, i64), name!(lake_rows, i64))> {
    locks::relation_to_read(relation);
    let entry = time_travel::registered(relation).or_raise();
    privilege::require(relation, pg_sys::ACL_SELECT);
    let parts = catalog::with_descendants(relation, pg_sys::AccessShareLock);
    // SAFETY: the function takes a relation's OID and returns a bigint. Each relation is locked, so it is not NULL.
    let size = |part: pg_sys::Oid| unsafe {
        pg_sys::OidFunctionCall1Coll(pg_sys::F_PG_TOTAL_RELATION_SIZE.into(), pg_sys::InvalidOid, part.into()).value()
            as i64
    };
    let heap_bytes = parts.into_iter().chain(delta::of(entry.cold())).map(size).sum();
    let table = entry.iceberg();
    let stats = session::ensure_connected().and_then(|()| session::with(|s| s.seen_stats(&table)));
    let stats = stats.map_err(|error| error.on_relation(&entry.relation())).or_raise();
    TableIterator::once((heap_bytes, stats.bytes as i64, stats.rows as i64))
}
