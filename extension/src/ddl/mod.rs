//! Handlers for utility statements on cold tables, and guards against unsafe DDL.
//!
//! Each handler starts with lookups that need no SQL, so statements on other tables are not slowed down.

mod analyze;
pub mod base_names;
mod call;
mod column_defaults;
mod copy;
pub mod copy_cold;
mod dependencies;
mod detach;
pub mod dispatch;
mod drops;
mod dump;
pub mod dump_catalogs;
pub mod dump_start;
mod enum_labels;
mod extension_locks;
pub mod files;
pub mod former_names;
pub mod guard;
pub mod identity;
pub mod indexes;
mod late_locks;
mod layout;
mod like;
mod mirror;
pub mod new_tables;
mod owner;
pub mod part_access;
pub mod plan;
pub mod real_constraints;
pub mod real_statements;
pub mod real_tables;
mod rename;
pub mod replication;
pub mod restore;
pub mod restore_labels;
mod rollups;
mod tier_roles;
mod tiered_tables;
pub mod time_travel_grants;
mod triggers;
pub mod types;
mod unlogged;
mod using_iceberg;
mod view_changes;
pub mod views;
