//! Small wrappers around PostgreSQL's C interface. Each states the invariant that makes it sound.

pub mod auth;
pub mod cast;
pub mod catalog;
pub mod collation;
pub mod compat;
pub mod config;
pub mod executor;
pub mod expressions;
pub mod index;
pub mod interrupts;
pub mod inval;
pub mod io;
pub mod locks;
pub mod node;
pub mod planner;
pub mod privilege;
pub mod remote;
pub mod remote_call;
pub mod replication;
pub mod row;
pub mod sequence;
pub mod subxact;
pub mod timeout;
pub mod tuple;
pub mod xact;
pub mod zone;
