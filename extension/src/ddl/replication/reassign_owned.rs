//! Tells the other servers of a mesh about REASSIGN OWNED, for which PostgreSQL fires no event trigger.

use pgrx::{pg_guard, pg_sys};

use crate::{
    ddl::call::call,
    pg::{catalog, xact},
};

/// Runs after the statement has succeeded.
#[pg_guard]
pub extern "C-unwind" fn after() {
    if catalog::installed_function(c"_publish_owners", &[]).is_some() {
        xact::with_snapshot(|| call::<()>(pg_sys::InvalidOid, "SELECT coldfront._publish_owners()", &[]));
    }
}
