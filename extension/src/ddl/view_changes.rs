//! Applies a statement on a view to its base table, after PostgreSQL has run it.

use pgrx::pg_sys;

use super::call::call;
use crate::pg::{catalog, node};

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
    // SAFETY: the table is open and locked exclusively, and the lists describe it.
    catalog::with_relation(table, pg_sys::NoLock, |opened| unsafe {
        pg_sys::PreventCommandIfReadOnly(c"TRUNCATE TABLE".as_ptr());
        pg_sys::CheckTableNotInUse(opened, c"TRUNCATE".as_ptr());
        let ids = || pg_sys::lappend_oid(std::ptr::null_mut(), table);
        let logged =
            if pg_sys::wal_level >= pg_sys::WalLevel::WAL_LEVEL_LOGICAL as i32 { ids() } else { std::ptr::null_mut() };
        pg_sys::ExecuteTruncateGuts(
            node::list([opened]),
            ids(),
            logged,
            pg_sys::DropBehavior::DROP_RESTRICT,
            false,
            false,
        );
    });
}
