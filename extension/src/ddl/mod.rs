//! Utility statements on cold tables: DDL, COPY, ANALYZE and GRANT. Dumps and restores are the subject of
//! [`crate::dump`].
//!
//! # The course of a statement
//!
//! 1. `hooks/utility/dispatch.rs` calls the handlers for the statement. They refuse it, adjust it, or do what is
//!    possible only beforehand, and record in a [`plan::Plan`] what is left for afterward.
//! 2. PostgreSQL runs it. Meanwhile, the object access hook reports each object that it creates, alters or drops to
//!    [`lake_changes`] and [`guard`].
//! 3. The dispatcher completes the plan, and [`lake_changes::settle`] applies the noted changes to the Iceberg table,
//!    the foreign table and the delta.
//!
//! # Invariants
//!
//! * **PostgreSQL runs the statement, and the lake follows what it did.** A change can reach a table that the statement
//!   does not name, through a partitioned parent or by CASCADE. The hook sees those too. Until the statement ends,
//!   scans use the former column names, and drains leave the heap part alone.
//! * **Work that needs the former state comes first.** A drop saves the real tables that it will reach, while
//!   everything that they use still exists ([`drops`]). RENAME VALUE reads the cold rows under the old label
//!   ([`alter_type::enum_labels`]). DETACH PARTITION has its foreign keys checked while the partition is still
//!   attached.
//! * **No right rests on a name.** A handler and PostgreSQL each resolve the names of a statement, and can find
//!   different relations, because another session may rename one in between. A handler therefore checks the user's
//!   privilege on the OID that it has found, and locks that relation before it reads its registry entry
//!   ([`name_locks`]). What it leaves for after the statement holds OIDs instead of entries. The refusals that even
//!   bind an owner are decided in the object access hook ([`guard::rights`]).
//! * **The extension's own DDL is not handled again.** [`call::call`] runs an SQL function as a superuser, with the
//!   guards and handlers [suspended](guard::while_suspended). Such a function must keep the parts of the table
//!   consistent itself. It must not evaluate an expression of the table's owner, who would gain a superuser's rights.
//! * **What PostgreSQL has checked only in the heap part is checked for the cold rows too.** An index build, for
//!   example, would accept a unique key that two cold rows share ([`lake_changes::cold_constraints`]).
//! * **A handler changes only a copy of the statement** ([`plan::Plan::edit`]), because the original may be cached and
//!   run again.
//! * **A handler starts with lookups that need no SQL**, because the statements on all other tables pass through it
//!   too.
//!
//! # Where to look
//!
//! | Statement or job | Module |
//! |---|---|
//! | CREATE TABLE, CREATE INDEX | [`create_table`], [`create_index`] |
//! | ALTER TABLE; ALTER TYPE and ALTER DOMAIN | [`alter_table`]; [`alter_type`] |
//! | DROP of anything | [`drops`] |
//! | Changing the lake after any of these, or after TRUNCATE | [`lake_changes`] |
//! | The options `partition_by` and `sort_by` | [`layout`] |
//! | Statements that must be refused | [`guard`] |
//! | COPY, ANALYZE, GRANT | [`copy`], [`analyze`], [`part_access`] |
//! | Publications, subscriptions and Spock | [`replication`] |
//! | Statements on tables that are tiered by partitions, or that have rollups | [`tiered_tables`], [`rollups`] |
//! | Locks ahead of EXECUTE and COPY; ahead of an update or drop of the extension | [`locks_before_snapshot`]; [`extension_locks`] |
//!
//! The remaining files at this level serve several handlers.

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
