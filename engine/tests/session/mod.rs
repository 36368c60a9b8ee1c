//! Tests the engine process through its socket, without a catalog or object store. Tables are in the memory of the
//! DuckDB instance, which all sessions of a database share.

mod cancel;
mod inputs;
mod life;
mod streams;
mod transactions;
