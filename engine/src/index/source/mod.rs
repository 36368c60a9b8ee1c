//! Reads the files, rows and keys of a table without DuckDB. It declines whatever a scan might read differently.

pub mod data_file;
mod decoded;
pub mod deferred;
pub mod files;
pub mod keys;
mod plain;
pub mod room;
pub mod rows;
pub mod schema;
pub mod state;
pub mod values;
mod windows;
