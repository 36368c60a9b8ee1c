//! The requests with which a backend uses the engine's cache of heap rows. See `docs/internals/hot-rows.md`.

use serde::{Deserialize, Serialize};

/// A *block range* has up to this many consecutive pages of a heap.
pub const RANGE_BLOCKS: u32 = 128;

#[derive(Debug, Serialize, Deserialize)]
pub enum Request {
    /// The result is null, or the [`State`] of each range. The client must send the wanted ones before any other rows, in
    /// their order and as one batch each.
    Attach(Attach),
    /// The remaining wanted ranges of this input do not suit the cache, so their rows come like any others.
    Refuse(u64),
}

/// Adds the cached rows of some tables to an open input.
#[derive(Debug, Serialize, Deserialize)]
pub struct Attach {
    pub input: u64,
    pub tables: Vec<Table>,
    /// Nothing is added if more ranges than this would be missing.
    pub missing_max: usize,
    /// Whether the engine may ask for ranges that it lacks.
    pub may_want: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Table {
    /// For each column of the input, a text that identifies the table's file, the attribute and its conversion.
    pub columns: Vec<String>,
    pub ranges: Vec<Range>,
    /// Conditions on the columns at these positions. The statement applies them again.
    pub tests: Vec<(usize, Test)>,
}

/// Pages that are all-visible. They have the same rows whenever they are all-visible with the same highest LSN.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Range {
    pub first: u32,
    pub blocks: u32,
    pub lsn: u64,
}

/// The values that pass, as they are in Arrow.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Test {
    Within(Vec<std::ops::RangeInclusive<i64>>),
    Text(Vec<String>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum State {
    /// The input has its rows.
    Cached,
    /// The cache wants all its rows, whether or not they pass the tests.
    Wanted,
    Missing,
}
