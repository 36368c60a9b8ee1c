//! The embedded lake: where no other catalog is configured, its catalog is a table of this database.
//!
//! The table says which metadata file each Iceberg table has. A statement reads that with its own snapshot and tells the
//! engine, which so reads exactly the state that belongs to the snapshot. A commit of the engine only writes files; the
//! new names go into the table at PRE_COMMIT, and count with PostgreSQL's own commit record: heap and lake, and however
//! many tables, commit as one.

mod pointer;
pub mod publish;

use std::ffi::CStr;

use pgrx::pg_sys;

use crate::gucs;

pub use pointer::{newest, read, seen};
pub use publish::{create_namespace, publish};

/// The warehouse below the data directory, where none is configured.
pub const FALLBACK: &str = "coldfront/warehouse";

/// Whether the lake is this one.
pub fn is_used() -> bool {
    let warehouse = gucs::warehouse();
    gucs::lakekeeper_endpoint().is_empty()
        && (warehouse.is_empty() || warehouse.starts_with('/') || warehouse.contains("://"))
}

/// The directory, or the place in an object store, that holds the tables' files.
pub fn warehouse() -> String {
    let configured = gucs::warehouse();
    if !configured.is_empty() {
        return configured.trim_end_matches('/').to_owned();
    }
    // SAFETY: set before any backend starts, and NUL-terminated.
    let data = unsafe { CStr::from_ptr(pg_sys::DataDir) };
    format!("{}/{FALLBACK}", data.to_string_lossy())
}
