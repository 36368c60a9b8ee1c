//! The execution of scans, which the foreign scan and the pushdown custom scan share.
//!
//! Both own a [`node::ScanNode`] and implement [`open::Scan`] to supply their SQL. [`snapshot`] decides which version
//! of each table they read, [`fill`] completes the SQL, [`open`] sends it, and [`stream`] receives the rows.
//! [`materialize`] and [`rescan_cache`] answer rescans without another request.

pub mod batch;
pub mod comparisons;
pub mod explain;
pub mod fill;
pub mod keys;
pub mod materialize;
pub mod node;
pub mod open;
pub mod output;
pub mod pages;
pub mod plan;
pub mod rescan_cache;
pub mod shared;
pub mod snapshot;
pub mod statistics;
pub mod stream;
pub mod verification;
