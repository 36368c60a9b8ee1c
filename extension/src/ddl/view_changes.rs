//! Applies a statement on a view to its base table, after PostgreSQL has run it.

use pgrx::pg_sys;

use super::call::call;
use crate::pg::{catalog, node, replication, xact};

/// Work that remains after the statement has run.
pub enum Pending {
    /// A column of the view was renamed.
    Names(pg_sys::Oid),
    /// The base tables of these views are to be truncated. `restarts` is set for RESTART IDENTITY.
    Rows { views: Vec<(pg_sys::Oid, pg_sys::Oid)>, restarts: bool },
}

impl Pending {
    pub fn complete(&self) {
        match self {
            Self::Names(view) => {
                _ = call::<()>(*view, "SELECT coldfront._agree_on_names($1::pg_catalog.regclass)", &[])
            }
            Self::Rows { views, restarts } => {
                for (view, table) in views {
                    truncate(*table);
                    if *restarts {
                        call::<()>(*view, "SELECT coldfront._restart_sequences($1::pg_catalog.regclass)", &[]);
                    }
                }
            }
        }
    }
}

fn truncate(table: pg_sys::Oid) {
    catalog::with_relation(table, pg_sys::NoLock, |opened| {
        xact::require_writable(c"TRUNCATE TABLE");
        opened.check_not_in_use(c"TRUNCATE");
        let ids = || node::oid_list([table]);
        let logged = if replication::is_logical() { ids() } else { std::ptr::null_mut() };
        // SAFETY: the table is open and locked exclusively, and the lists describe it.
        unsafe {
            pg_sys::ExecuteTruncateGuts(
                node::list([opened.as_ptr()]),
                ids(),
                logged,
                pg_sys::DropBehavior::DROP_RESTRICT,
                false,
                false,
            )
        };
    });
}
