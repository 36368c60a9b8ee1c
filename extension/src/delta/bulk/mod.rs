//! Large statements on the write path `wal`, whose rows bypass the delta. See `docs/internals/bulk-writes.md`.
//!
//! A [`write::BulkWrite`] is logically a part of the delta that has not been written yet. Its new rows are in staged data
//! files and in a [`spool`], and the rows that it replaces are locked by [`row_locks`]. COMMIT normally adds it to the
//! Iceberg table. Whenever that is not possible, it is *materialized*: written to the delta with its original command
//! ID, after which nothing distinguishes it from a small statement.

mod collector;
mod commit;
pub mod consumers;
pub mod lock_bitmaps;
mod materialize;
pub mod new_versions;
pub mod row_locks;
pub mod spool;
mod view;
mod write;
pub(super) mod write_list;

pub use collector::{Collector, Neighbors, Storage, direct_rows};
pub use commit::{before_drain, commit, materialize_all, settle};
pub use view::{View, hides};
pub use write_list::{
    discard, forget_from, has_any, has_changes, has_pending, has_written, is_staged, keeps_key, replaced_by, rows,
};
