//! The table access method: the callbacks through which PostgreSQL's executor inserts, fetches, locks and changes rows.
//!
//! A callback receives only a TID or a slot. If the TID is that of a row in the heap part, the callback calls heap's own
//! routine. Otherwise it acts on a cold row, which cannot be changed in its file and gets a tombstone instead.

mod between_rows;
pub(super) mod bypass;
pub(super) mod cold_row;
pub mod executor_start;
pub(super) mod fetches;
pub(super) mod index_routine;
pub(super) mod inserts;
mod list_values;
pub mod method;
pub(super) mod moves;
pub(super) mod old_rows;
pub(super) mod overtaken;
pub(super) mod restored_rows;
pub(super) mod rollups;
pub(super) mod row_locks;
pub(super) mod row_search;
pub(super) mod sequential;
pub mod statement;
pub(super) mod tombstone_updates;
mod upserts;
pub mod vacuum;
pub(super) mod whole_files;
pub(super) mod writes;
