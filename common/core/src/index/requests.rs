//! The requests that build, describe and remove indexes.

use serde::{Deserialize, Serialize};

use super::{Definition, Target};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// Returns a [`Coverage`].
    Cover { target: Target, build: Build },
    /// Adds a run of computed keys for these data files, and returns a [`Coverage`]. The complete input has a file name, a
    /// position and a binary key for each row that the index includes, in any order. A NULL key could not be computed, so
    /// the file then counts as covered only in states without that row. For an inverted index, the third column has all
    /// keys of the row, as [`super::seek::push_value`] writes them.
    Add { target: Target, files: Vec<String>, input: u64 },
    /// Removes the other indexes of the target's table. The target's own definition is ignored.
    Retain { target: Target, kept: Vec<Definition> },
    /// Compares the runs with their data files, removes those that differ, and returns their number. Only the checksums
    /// of computed runs can be verified.
    Verify { target: Target },
    /// Indexes the output of a compaction before its commit, for all indexes of stored keys that are in use. The target's
    /// own definition is ignored.
    Expect { target: Target, files: Vec<FutureFile> },
}

/// A Parquet file, as its manifest entry will describe it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FutureFile {
    pub path: String,
    pub bytes: u64,
    pub rows: u64,
}

/// What the engine does about the files that an index of stored keys lacks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Build {
    /// It does nothing, and the request does not count as a use.
    No,
    /// Like `No`, and the reply has only the rows, the bounds and the filters.
    OnlyFilters,
    /// It indexes small files at once, and large ones in the background.
    Start,
    /// Like `Start` for an index that has a [last use](Coverage::last_used), and like `No` for any other. It does not count
    /// as a use, so maintenance alone keeps no index alive.
    Resume,
    Wait,
    /// It also unpacks the pages of the newest files, as far as they fit in the cache.
    Prewarm,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Coverage {
    /// The rows of the state's data files, including deleted ones.
    pub rows: u64,
    /// An estimate of those whose unpacked pages are in the cache.
    pub cached_rows: u64,
    pub cache: Option<super::seek::CacheReport>,
    /// The data files that no run serves, with their numbers of rows.
    pub uncovered: Vec<(String, u64)>,
    pub is_building: bool,
    /// Why the uncovered files will not be indexed.
    pub obstacle: Option<String>,
    /// The obstacle is the disk limit.
    pub lacks_space: bool,
    pub bytes: u64,
    /// In seconds since 1970.
    pub last_used: Option<u64>,
    /// Since the engine started.
    pub evictions: u64,
    pub damaged_files: u64,
    /// Lookups have spent so much on the large pages of some files that rewriting the table would pay.
    #[serde(default)]
    pub needs_small_pages: bool,
    /// No key whose first value is not NULL lies outside of this range, as in [`super::seek::Range`]. It comes from the
    /// manifests, so it needs no run.
    pub bounds: Option<(Vec<u8>, Vec<u8>)>,
    /// Set for a unique index that has a filter for each file. A key is absent if none of the filters may contain it.
    pub filters: Option<Vec<super::filter::Filter>>,
}
