//! Handlers for utility statements on cold tables, and guards against unsafe DDL.
//!
//! Each handler starts with lookups that need no SQL, so statements on other tables are not slowed down.

pub mod affected_tables;
pub mod alter_table;
pub mod alter_type;
pub mod analyze;
pub mod call;
pub mod copy;
pub mod create_index;
pub mod create_table;
pub mod dependencies;
pub mod drops;
pub mod extension_locks;
pub mod guard;
pub mod lake_changes;
mod layout;
pub mod locks_before_snapshot;
mod name_locks;
pub mod part_access;
pub mod plan;
pub mod replication;
pub mod restore_session;
pub mod rollups;
pub mod syntax;
pub mod targets;
pub mod tier_roles;
pub mod tiered_tables;
