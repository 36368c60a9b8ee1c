//! The engine as a library, so that its tests can start its parts; `main.rs` only wires them together.

pub mod cache;
pub mod cli;
pub mod duckdb;
pub mod engine;
pub mod error;
pub mod files;
pub mod gateway;
pub mod instance;
pub mod ipc;
pub mod metrics;
pub mod publish;
pub mod scan;
pub mod server;
pub mod spill;
pub mod staging;
pub mod state;
pub mod storage;
pub mod txn;
