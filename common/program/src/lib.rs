//! Code shared by the archiver, the compactor and the endpoint: settings, schedules, database access, health and
//! progress.
//!
//! It is separate from `coldfront-core` because a PostgreSQL backend must not link any of it.

pub mod bucket_lists;
pub mod database;
mod dsn;
pub mod error;
pub mod indexes;
mod keepalive;
pub mod monitoring;
pub mod outage;
pub mod output;
pub mod pause;
mod pooler;
pub mod progress;
pub mod schedule;
pub mod servers;
pub mod settings;
pub mod standby;
pub mod table;
