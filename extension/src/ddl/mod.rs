//! Utility statements on cold relations: one hook, a list of handlers, and the guard against dropping.
//!
//! Everything here starts with look-ups that need no SQL, so a statement that touches no cold relation costs nothing.

mod analyze;
mod columns;
mod constraint_names;
mod copy;
mod copy_cold;
mod copy_rows;
pub mod guard;
mod hook;
pub mod identity;
mod late_locks;
mod like;
pub mod registry;
mod rename;
mod shape;
pub mod stale;
mod table_only;
mod triggers;
mod types;
mod using_iceberg;

/// Installs the hooks. Runs once, at load.
pub fn init() {
    hook::init();
    guard::init();
}
