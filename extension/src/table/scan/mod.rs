//! Reads the rows of a real table during execution: its heap part through PostgreSQL's scans, and its cold rows through
//! an index or a query.

pub(super) mod cold_bounds;
pub mod cold_scan;
pub mod custom_scan;
pub(super) mod large_values;
pub(super) mod lookups;
pub(super) mod sort_keys;
mod sorted_batches;
