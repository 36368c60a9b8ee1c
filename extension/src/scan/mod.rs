//! Execution code that the foreign scan and the pushdown custom scan share.

pub mod batch;
pub mod explain;
pub mod fill;
pub mod keys;
pub mod materialize;
pub mod plan;
pub mod rescan_cache;
pub mod shared;
pub mod stream;
