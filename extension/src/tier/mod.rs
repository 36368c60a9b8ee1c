//! Routes statements on a tiered table to the hot table, the cold table or both.
//!
//! During parse analysis, [`target`] redirects writes to the hot table, so that PostgreSQL applies its defaults,
//! identity columns and generated columns. During planning, [`route`] decides which tiers are affected, and [`split`]
//! divides a statement that affects both into parts. Reads are correct without rewriting, but [`bounds`] prunes tiers
//! and [`reads`] and [`distribute`] push work into them.

pub mod bounds;
pub mod combine;
mod computed_keys;
mod distribute;
pub mod errors;
mod evaluate_once;
pub mod interleave;
mod key_order;
mod locks;
mod merge;
pub mod merge_conflict;
mod merge_tiers;
mod merge_when;
mod moments;
mod new_row;
pub mod partial;
mod partitions;
mod parts;
mod quals;
mod reads;
mod returning_order;
pub mod route;
pub mod row_movement;
mod split;
pub mod target;
mod values;
mod view;

use pgrx::pg_sys;

pub use key_order::may_read_in_turn;
pub use merge_conflict::OtherActions;
pub use reads::{is_split, sides, table_of_cold_tier};
pub use route::{is_routed_insert, is_view};
pub use view::Tiered;

/// Whether a planned query is part of a statement on a tiered relation.
pub fn is_part(query: *mut pg_sys::Query) -> bool {
    route::names_tiered_view(query)
}
