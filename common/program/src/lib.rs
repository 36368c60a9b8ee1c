//! What the archiver and the compactor have in common as programs: settings and schedules, the database and its errors, the
//! write claim, where the lake is, metrics and progress.
//!
//! It is a crate of its own because a PostgreSQL backend links `coldfront-core`, and may not link any of this.

pub mod claim;
pub mod database;
pub mod embedded;
pub mod error;
pub mod http;
mod keepalive;
pub mod lake;
pub mod outage;
pub mod output;
pub mod pause;
mod pooler;
pub mod progress;
pub mod schedule;
pub mod settings;
pub mod standby;
pub mod table;
