//! The compactor's direct access to the lake: its location and credentials, its catalog, and a table's write lock.

pub mod catalog;
mod commits;
pub mod settings;
pub mod write_lock;
