//! The request `Seek`, which reads rows through an index in one round trip, and leaves no state in the engine.
//!
//! The request and the reply each consist of a binary head and a tail. The tail of a request is a [`Subject`] in JSON.
//! It seldom changes, so both sides cache it. The tail of a reply has the values of the rows.

use std::io;

use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::positions::{FileId, Positions};
use super::{Column, Target};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subject {
    pub target: Target,
    /// The columns to return.
    pub columns: Vec<Column>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seek {
    /// The Iceberg snapshot to read, instead of the current one of the target.
    pub snapshot: Option<i64>,
    /// As in [`crate::frame::TableContext`].
    pub refresh_heads: bool,
    /// The ranges are read one after the other.
    pub ranges: Vec<Range>,
    /// Each range is read from its end.
    pub is_backward: bool,
    /// The reply has at most this many rows, and ends early at about [`crate::frame::BATCH_TARGET_BYTES`].
    pub rows_max: u32,
    pub rows_per_range_max: u32,
    /// What the scans have cost that the statement ran for want of this index. Once a build costs no more, the request
    /// waits for it.
    pub scanned_us: u64,
    pub task: Task,
    /// The reply also has the [keys](Reply::keys) of its rows.
    pub lists_keys: bool,
}

/// What the reply says about the rows of the ranges.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Task {
    /// It has their values.
    #[default]
    Fetch,
    /// It has their values, and then those of up to `steps` [further keys](Reply::followed). Each is the value of the
    /// requested column with this number in the last row so far, and is looked up in the first key column.
    Follow { column: u32, steps: u32 },
    /// It has [estimates](Reply::counts) of their numbers.
    Count,
    /// It has their [positions](Reply::positions), or only those that are also in `within`. An index of stored keys may
    /// add a few rows from just beyond each end of a range.
    List { within: Option<Positions> },
    /// It has the positions of exactly those that no delete file removes. The ranges must ascend. With `below`, it has
    /// none unless the manifests prove that this column of each row has a lesser key than the given one.
    Match { below: Option<(Column, Vec<u8>)> },
}

/// The keys from `low`, up to but not including `high`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Range {
    pub low: Vec<u8>,
    pub high: Vec<u8>,
    /// From an earlier reply in the same snapshot and direction. It stays valid when runs are merged or rebuilt.
    pub resume: Option<Vec<u8>>,
    /// If this is set, the range has no keys, and consists of the rows at these ascending positions of a file.
    pub positions: Option<(FileId, Vec<u32>)>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reply {
    /// The snapshot that was read, unless the table has none, and the sequence number of the state.
    pub snapshot: Option<i64>,
    pub sequence: i64,
    /// The number of data files that may have matching rows, but that the index cannot serve now. Unless this is zero, the
    /// reply has no rows, and the backend has to scan.
    pub uncovered_files: u32,
    /// The outcome of the first ranges of the request, and at least of one.
    pub ranges: Vec<Part>,
    /// The files of the rows. If some files are uncovered, this is empty or has all files that the scan needs.
    pub files: Vec<String>,
    /// The ID of each file, if the reply has rows.
    pub file_ids: Vec<FileId>,
    /// The index in `files` and the position of each row that no delete file removes.
    pub rows: Vec<(u32, u64)>,
    /// The key of each row, if the request asks for them.
    pub keys: Vec<Vec<u8>>,
    /// How many of the rows needed Parquet pages that the cache did not have unpacked.
    pub rows_from_pages: u32,
    /// Set if any rows came from pages.
    pub cache: Option<CacheReport>,
    /// The index keeps only the beginnings of most keys, so their rows are read even if no other column is requested.
    pub is_abridged: bool,
    /// For [`Task::Count`], an estimate for each range.
    pub counts: Vec<u64>,
    /// For [`Task::List`], the rows of the covered files, unless there are too many. `files` then has all uncovered ones.
    /// For [`Task::Match`], it has the files of these rows instead, in the same order.
    pub positions: Option<Positions>,
    /// For [`Task::Follow`], the key of each outcome that follows those of the request's ranges.
    pub followed: Vec<Vec<u8>>,
}

/// What the planner should expect of the next lookups in the table.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CacheReport {
    /// The share of the rows whose unpacked pages fit in the cache.
    pub fitting_percent: u8,
    /// The latency of the store, or zero if all pages were cached.
    pub latency_us: u32,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    pub rows: u32,
    /// Set if the range may have more rows.
    pub resume: Option<Vec<u8>>,
}

/// Returns the bytes of a head, to which the caller appends the tail.
pub fn encode(head: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(head).expect("a head has only lists of known length")
}

pub fn decode<T: DeserializeOwned>(payload: &[u8]) -> io::Result<(T, &[u8])> {
    postcard::take_from_bytes(payload).map_err(|cause| io::Error::new(io::ErrorKind::InvalidData, cause.to_string()))
}

/// Appends the next value of a row. Rows follow each other without a separator.
///
/// The bytes are those of the value in an array of [`crate::types::ColumnType::arrow_type`], in little-endian order. A
/// boolean has one byte, and a list is a sequence of values like a row.
#[inline]
pub fn push_value(row: &mut Vec<u8>, value: Option<&[u8]>) {
    let length = value.map_or(0, |bytes| bytes.len() as u32 + 1);
    match u8::try_from(length) {
        Ok(short) if short < u8::MAX => row.push(short),
        _ => row.extend([u8::MAX].into_iter().chain(length.to_le_bytes())),
    }
    row.extend_from_slice(value.unwrap_or_default());
}

/// Iterates over what [`push_value`] has written. It ends at a truncated value.
pub struct Values<'a>(pub &'a [u8]);

impl<'a> Iterator for Values<'a> {
    type Item = Option<&'a [u8]>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let length = match *self.0.split_off_first()? {
            0 => return Some(None),
            u8::MAX => u32::from_le_bytes(self.0.split_off(..4)?.try_into().ok()?) as usize,
            short => short.into(),
        };
        self.0.split_off(..length.checked_sub(1)?).map(Some)
    }
}
