//! Ties the engine's transaction to PostgreSQL's: locks, writes, savepoints and commit.

pub mod commit;
pub mod drops;
pub mod joint;
mod locks;
pub mod publication;
pub mod row_sender;
pub mod subxact;

pub use locks::{
    has_lost_rows, lock_as_sole_writer, lock_rows, lock_rows_alone, lock_table, lock_to_change,
    lock_without_publishing, refuse_read_only, version_read,
};
