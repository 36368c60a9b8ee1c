//! Tiered relations: statements on the unified view are routed to the hot table, to the cold table, or to both.
//!
//! [`target`] points INSERT, UPDATE and DELETE at the hot table while the statement is analysed, so that defaults,
//! identity and generated columns are PostgreSQL's own. [`route`] decides in the planner which tiers the statement
//! concerns, and [`split`] cuts it into parts where it concerns both. Reads need no rewriting to be
//! right: [`bounds`] proves that a tier has no row for them, and [`reads`] keeps cold rows where they are.

pub mod bounds;
pub mod errors;
mod evaluate_once;
pub mod interleave;
mod locks;
mod merge;
pub mod merge_conflict;
mod merge_tiers;
mod merge_when;
mod new_row;
mod partial;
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

pub use merge_conflict::OtherActions;
pub use reads::{LOOK_AT_HOT, reads_cold_tier};
pub use route::{is_for_some_rows, is_view};
pub use view::Tiered;

/// Whether a planned query is part of a statement on a tiered relation.
pub fn is_part(query: *mut pg_sys::Query) -> bool {
    route::names_tiered_view(query)
}
