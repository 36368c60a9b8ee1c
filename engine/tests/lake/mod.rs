//! Tests the engine with a real catalog and object store (SeaweedFS): errors, transactions and the cleanup of staged
//! files.

mod errors;
mod one_by_one;
mod seeks;
mod staging;
mod tables;
mod world;
