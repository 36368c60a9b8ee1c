//! Utility statements on cold relations: one hook, a list of handlers, and the guard against dropping.
//!
//! Everything here starts with look-ups that need no SQL, so a statement that touches no cold relation costs nothing.

mod analyze;
mod columns;
mod constraint_names;
mod copy;
pub mod copy_cold;
mod copy_rows;
mod decoupled;
pub mod dispatch;
pub mod guard;
pub mod identity;
mod late_locks;
mod like;
mod rename;
mod table_only;
mod triggers;
mod types;
mod using_iceberg;
