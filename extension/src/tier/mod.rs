//! Plans the statements on tiered tables.
//!
//! PostgreSQL itself routes the writes of a tiered table to its partitions. A read arrives here as the union of both tiers:
//! [`bounds`] prunes them, and [`reads`] and [`distribute`] push work into them.

pub mod aggregation;
pub mod bounds;
pub mod combine;
mod computed_keys;
mod distribute;
mod grouping_sets;
mod input_query;
mod key_order;
pub mod late_pruning;
pub mod limit;
mod mixed_writes;
pub mod partial;
mod quals;
mod reads;
pub mod route;
pub mod set_keys;
mod statistical_aggregates;
mod tiered_table;
mod values;

pub use distribute::filter_each_tier;
pub use key_order::may_read_sequentially;
pub use quals::and_then;
pub use reads::{may_read, reads_only_hot_rows, table_of_cold_tier};
pub use route::is_view;
pub use tiered_table::{Side, Tiered, is_split, sides, tables_beneath};
