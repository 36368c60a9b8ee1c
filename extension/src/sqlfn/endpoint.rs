//! The checks of sessions, roles and tables that `sql/lake/endpoint.sql` needs.

use std::sync::atomic::{AtomicBool, Ordering};

use pgrx::{Spi, pg_extern, pg_sys};

use crate::{
    catalog::time_travel_grants,
    pg::{catalog, privilege},
    rollup,
};

static IS_ADMITTED: AtomicBool = AtomicBool::new(false);

/// Records that this session has logged in under the endpoint's application name, and with a password.
pub fn admit_session() {
    IS_ADMITTED.store(true, Ordering::Relaxed);
}

#[pg_extern]
fn _is_endpoint_session() -> bool {
    IS_ADMITTED.load(Ordering::Relaxed)
}

#[pg_extern]
fn _hides_rows_from(role: pg_sys::Oid, relation: pg_sys::Oid) -> bool {
    privilege::has_row_security(relation, role)
        || privilege::as_user(role, || rollup::access::denial(relation, role).is_some())
}

#[pg_extern]
fn _may_time_travel(role: pg_sys::Oid, relation: pg_sys::Oid) -> bool {
    privilege::as_user(role, || time_travel_grants::is_allowed(relation))
}

/// Unlike `_as_owner`, this takes no transaction ID, so it also works on a standby.
#[pg_extern]
fn _owner_finds_row(table: pg_sys::Oid, query: &str) -> pgrx::spi::Result<bool> {
    super::tier_changes::require_ownership(table);
    Spi::connect(|client| {
        // The query is analyzed first, because the owner may lack access to the schema.
        let prepared = client.prepare(query, &[])?;
        let run = || client.select(&prepared, None, &[]).map(|rows| !rows.is_empty());
        privilege::as_restricted_owner(catalog::owner(table), || privilege::without_forced_row_security(run))
    })
}
