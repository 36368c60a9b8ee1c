//! Watermarks, with which a read requires a minimum state. See `docs/internals/watermarks.md`.
//!
//! A [`Watermark`] token names a transaction. The server that issued it and its standbys need only its WAL position.
//! Other servers compare its [`Need`]s with the [`Progress`] of each table in the lake.

mod drain_mark;
mod progress;
mod token;

pub use drain_mark::DrainMark;
pub use progress::{Coverage, EPOCH_PROPERTY, Probe, Progress, TableWatermark};
pub use token::{InvalidWatermark, Need, TableHash, Watermark, Writes};
