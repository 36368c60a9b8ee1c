//! Columns of a row group in the layout of DuckDB's vectors, so that a scan only copies them. See
//! `docs/internals/decoded-columns.md`.

mod cells;
mod column;
mod selection;

pub use cells::Cells;
pub use column::{Bounds, Column, RUN_ROWS};
pub use selection::{Run, Selection};
