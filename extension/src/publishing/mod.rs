//! Exports the changes of published tables, by comparing what a snapshot sees with what their files have. See
//! `docs/internals/publishing.md`.
//!
//! This module only performs a *step*, which reads rows and writes data files and delete files. `sql/publishing/` decides when
//! a step runs, turns its files into Iceberg snapshots, points readers to those, and removes objects.
//!
//! | Job | Module |
//! |---|---|
//! | Locking the tables of a location, and taking their snapshot | [`step`] |
//! | One table within a step, and what is stored about it | [`table`]; [`state`] |
//! | Finding the changed pages of heaps, and comparing them | [`candidates`]; [`heap`] |
//! | Comparing cold files | [`cold`] |
//! | The published columns, and their types | [`definition`]; [`shape`] |
//! | Converting rows, and sending them to the engine | [`values`]; [`output`] |
//! | Warning when a database with published tables is dropped | [`publishers`] |

mod candidates;
mod cold;
pub mod definition;
mod heap;
pub mod location;
mod output;
pub mod publishers;
mod shape;
mod state;
pub mod step;
mod table;
mod values;
