//! Identifies the build that has filled an index.
//!
//! Whatever gives the index of a heap table new contents also gives it a new file. That number goes through the WAL and obeys
//! a rollback. The archiver rebuilds indexes only to shrink them, so it records which earlier file the new one continues.

use pgrx::pg_sys::Oid;

use crate::pg::{catalog, handles::Rel, tuples};

pub fn of(index: Rel<'_>) -> u32 {
    let (oid, file) = (index.oid(), index.class().relfilenode);
    let origins = Some(Oid::from(catalog::relation_oid("coldfront", "index_origin"))).filter(|it| *it != Oid::INVALID);
    let read = |row: &tuples::Row| ((row.oid(1), row.oid(2)) == (oid, file)).then(|| row.oid(3));
    origins.and_then(|table| tuples::all(table, read).into_iter().flatten().next()).unwrap_or(file).to_u32()
}
