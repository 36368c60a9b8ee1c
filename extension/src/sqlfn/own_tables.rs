//! Reads the extension's tables without the locks of a query.

use pgrx::{pg_extern, pg_sys};

use crate::pg::tuples;

#[pg_extern]
fn _has_own_rows(table: pg_sys::Oid) -> bool {
    !tuples::all(table, |_| ()).is_empty()
}
