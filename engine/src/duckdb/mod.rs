//! The safe interface to DuckDB, and the only part of the engine with `unsafe` code.
//!
//! It covers databases, connections, statements, result streams, Arrow conversion, table inputs and scalar functions through
//! DuckDB's C API, and a file system and a scan through the C++ layer in `shim/`. It must not depend on sessions, frames,
//! Iceberg or the configuration.

#![deny(unsafe_op_in_unsafe_fn)]

pub mod allocator;
mod bridge;
mod collator;
mod connection;
mod convert;
mod database;
pub mod decoded;
mod error;
pub mod file_system;
mod input;
mod like;
mod pending;
pub mod portions;
mod proxy;
mod reserve;
pub mod settings;
mod stopping;
mod stream;
pub mod table_scan;
mod udf;

pub use bridge::REQUIRED_VERSION;
pub use bridge::memory::MemoryStatus;
pub use bridge::transaction::TransactionStatus;
pub use connection::{Connection, Interrupter};
pub use database::{Database, library_version};
pub use error::{Error, Kind};
pub use input::{BatchSource, INPUT_FUNCTION, InputReader, InputSource};
pub use proxy::exempt_gateway_from_proxy;
pub use reserve::Reserve;
pub use stopping::{LateCall, late_calls, thread_id};
pub use stream::ResultStream;
pub use udf::write_excerpt;
