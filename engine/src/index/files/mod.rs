//! The format of runs. A run consists of segments, each of which is a file with a B-tree of blocks.

mod bits;
pub mod block;
pub mod cursor;
pub mod disk;
pub mod packs;
mod planes;
pub mod postings;
pub mod run;
pub mod segment;
pub mod sort;
mod stretches;
