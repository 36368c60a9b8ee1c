//! Plans the statements on tiered tables, and MERGE on the view of a decoupled table.
//!
//! PostgreSQL itself routes the writes of a tiered table to its partitions. A read arrives here as the union of both tiers:
//! [`bounds`] prunes them, and [`reads`] and [`distribute`] push work into them.

pub mod bounds;
pub mod combine;
mod computed_keys;
mod distribute;
mod evaluate_once;
mod key_order;
mod merge;
mod merge_conflict;
mod merge_when;
mod mixed_writes;
mod moments;
pub mod partial;
mod parts;
mod quals;
mod reads;
pub mod route;
pub mod target;
mod values;
mod view;

pub use key_order::may_read_in_turn;
pub use merge_conflict::OtherActions;
pub use reads::{is_split, reads_only_hot_rows, sides, table_of_cold_tier};
pub use route::is_view;
pub use view::{CONVERSION_HINT, Side, Tiered, tables_beneath};
