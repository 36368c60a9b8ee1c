//! The functions behind `coldfront.stat_pushdown` and automatic analysis.

use pgrx::{datum::TimestampWithTimeZone, iter::TableIterator, name, pg_extern, pg_sys};

use crate::{
    error::OrRaise,
    fdw::analyze::partitioned,
    pg::{catalog, privilege},
    scan::statistics,
};

#[pg_extern]
#[allow(clippy::type_complexity)] // The macro must see the columns in the signature.
fn _pushdown_statistics() -> TableIterator<
    'static,
    (
        name!(foreign_table, pg_sys::Oid),
        name!(reason, String),
        name!(scans, i64),
        name!(rows, i64),
        name!(last_seen, Option<TimestampWithTimeZone>),
    ),
> {
    TableIterator::new(statistics::entries().into_iter().map(|entry| {
        (entry.foreign_table.into(), entry.reason(), entry.scans, entry.rows, entry.last_seen.try_into().ok())
    }))
}

#[pg_extern]
fn stat_pushdown_reset() {
    statistics::reset();
}

#[pg_extern]
fn _analyze_partitioned(table: pg_sys::Oid) {
    privilege::require_owner(table);
    if catalog::relation_kind(table) == b'p' {
        partitioned::analyze(table, &[]).or_raise();
    }
}
