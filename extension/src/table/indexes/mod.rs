//! The backend's side of the indexes of cold rows, which the engine keeps (`docs/internals/indexes.md`).
//!
//! A [`search`] matches conditions to the [description] of an index, [`ranges`] turns their values into ranges of keys,
//! and a [`reader`] fetches the rows. The ranges may be too wide, so every caller tests the rows itself, except for a
//! count whose ranges [are exact](ranges::are_exact). The engine may decline any request, so every caller can also scan.
//!
//! For an OR, for several indexes and for a [`gin`] index, a [`bitmap`] first finds the positions of the rows.

pub mod bitmap;
mod computation;
pub mod coverage;
pub mod description;
pub mod encoding;
pub mod events;
mod expressions;
pub mod foreign_rows;
pub mod gin;
pub mod job;
pub(super) mod keys;
pub mod observations;
mod part;
pub mod ranges;
pub mod read_ahead;
pub mod reader;
pub mod referring_rows;
pub mod search;
pub mod state;
pub mod upkeep;
