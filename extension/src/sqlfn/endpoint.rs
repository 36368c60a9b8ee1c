//! The checks of sessions, roles and tables that `sql/readers/endpoint.sql` needs.

use std::{
    path::Path,
    sync::atomic::{AtomicBool, Ordering},
};

use pgrx::{pg_extern, pg_sys};

use crate::{catalog::time_travel_grants, pg::privilege, rollup};

static IS_ADMITTED: AtomicBool = AtomicBool::new(false);
/// This file in the data directory shows that other engines read the lake. The endpoint's sessions write nothing else.
const USE_MARK: &str = "coldfront/endpoint_used";

/// Records that this session has logged in under the endpoint's application name, and with a password.
pub fn admit_session() {
    IS_ADMITTED.store(true, Ordering::Relaxed);
    // Without the mark, new columns only reach those engines later.
    let _ = std::fs::File::create_new(USE_MARK);
}

#[pg_extern]
fn _has_served_endpoint() -> bool {
    Path::new(USE_MARK).exists()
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
