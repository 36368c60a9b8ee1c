//! Decides which columns of a file a scan leaves to a [`Fetcher`], which reads them only for the rows that pass a limit or a
//! filter. The footer decides, so a scan may defer a column in some files and not in others.

use std::sync::Arc;

use iceberg::spec::{PrimitiveType, Type};

use super::data_file::DataFile;
use super::fetcher::{Column, Fetcher, PageReader};
use super::pruning::Predicate;
use crate::duckdb::portions::PORTION_BYTES;
use crate::duckdb::table_scan::{Reduction, Scalar};
use crate::storage::{Chunk, RowGroup, TableIo};

/// A larger limit is treated like none. Sorted rows are scattered, so each batch of them may unpack all pages again.
const LIMIT_MAX: u64 = 4096;
/// Values of this average size take longer to unpack than to fetch one by one, so a filter need not be selective.
const LARGE_VALUE_BYTES: u64 = 256;
/// Deferring a column of a file saves nothing unless it has that many bytes of large values, or that many small ones.
const LARGE_COLUMN_BYTES: u64 = 32 << 10;
const MANY_ROWS: u64 = 8192;
/// Small values are deferred if the scan has this many rows for each that is fetched.
const ROWS_PER_FETCHED: u64 = 16;
/// The usual size of an unpacked page of large values.
const PAGE_BYTES: u64 = 1 << 20;
/// A filter is taken for selective if it lists at most this many values, and one for each so many integers of the column.
const LISTED_VALUES_MAX: usize = 100;
const SPAN_PER_VALUE: i128 = 1000;

/// Whether some files may defer a column of this type, in a table with that many rows.
pub fn is_candidate(kind: &Type, is_text: bool, reduction: Reduction, rows: u64) -> bool {
    let has_form = match kind {
        Type::Primitive(PrimitiveType::String | PrimitiveType::Binary) => !is_text,
        Type::Primitive(kind) => reduction.is_sorted && (!is_text || *kind == PrimitiveType::Uuid),
        Type::List(list) => is_text || *list.element_field.field_type == Type::Primitive(PrimitiveType::Float),
        Type::Struct(_) | Type::Map(_) => false,
    };
    has_form && reduction.limit <= LIMIT_MAX.min(rows / 2)
}

/// Whether few rows of a chunk are likely to pass. The writer gives a Bloom filter only to a column with many values.
pub fn is_selective(predicate: &Predicate, chunk: &Chunk) -> bool {
    let span = match &chunk.bounds {
        Some((Scalar::Integer(lower), Scalar::Integer(upper))) => upper.saturating_sub(*lower),
        _ => 0,
    };
    let count = predicate.values.as_ref().map(Vec::len).filter(|count| *count <= LISTED_VALUES_MAX);
    count.is_some_and(|count| chunk.bloom_filter.is_some() || span >= SPAN_PER_VALUE * count as i128)
}

/// What the filters of a scan are expected to leave of a file.
#[derive(Clone, Copy, PartialEq)]
pub enum Passing {
    All,
    Unknown,
    Few,
}

/// The columns that one execution of a scan may defer.
pub struct Candidates {
    pub fetcher: Arc<Fetcher>,
    pub reader: Arc<dyn PageReader>,
    pub columns: Vec<Column>,
    /// The rows of all files that the execution may read.
    pub rows: u64,
}

impl Candidates {
    /// Returns the columns to defer in some row groups, each with its leaf. `leaf_of` knows where the file has a field.
    pub async fn choose(
        &self,
        io: &TableIo,
        file: &DataFile,
        groups: &[(usize, &RowGroup)],
        passing: Passing,
        leaf_of: impl Fn(i32) -> Option<usize>,
    ) -> Vec<(Column, usize)> {
        let mut chosen = self.worthwhile(groups, passing, leaf_of);
        if !chosen.is_empty() {
            let ids = Vec::from_iter(chosen.iter().map(|(column, _)| column.field_id));
            let readable = self.reader.readable(io, file, ids).await;
            chosen.retain(|(column, _)| readable.contains(&column.field_id));
        }
        chosen
    }

    fn worthwhile(
        &self,
        groups: &[(usize, &RowGroup)],
        passing: Passing,
        leaf_of: impl Fn(i32) -> Option<usize>,
    ) -> Vec<(Column, usize)> {
        let Reduction { limit, is_sorted, has_filter } = self.fetcher.reduction;
        let rows: u64 = groups.iter().map(|(_, group)| group.rows.end - group.rows.start).sum();
        let total = |leaf: usize, size: fn(&Chunk) -> u64| {
            groups.iter().map(|(_, group)| size(&group.chunks[leaf])).fold(0, u64::saturating_add)
        };
        let takes_small = is_sorted && rows >= MANY_ROWS && self.rows >= ROWS_PER_FETCHED * limit;
        let is_worthwhile = |(column, leaf): &(Column, usize)| {
            let is_large =
                total(*leaf, |chunk| chunk.unpacked_bytes) >= LARGE_COLUMN_BYTES.max(LARGE_VALUE_BYTES * rows);
            match limit {
                // Fetching all elements of lists takes much longer than scanning them.
                0 if column.is_list => is_large && passing == Passing::Few,
                0 => is_large && (has_filter || passing != Passing::All),
                _ => is_large || takes_small,
            }
        };
        let stored = self.columns.iter().filter_map(|column| Some((*column, leaf_of(column.field_id)?)));
        let chosen = Vec::from_iter(stored.filter(is_worthwhile));
        let bytes = chosen.iter().map(|(_, leaf)| total(*leaf, |chunk| chunk.expanded_bytes));
        let row_bytes = bytes.fold(0, u64::saturating_add) / rows.max(1);
        // The sorted rows are fetched in few batches, or they are fewer than the pages.
        let unpacks_less = !is_sorted
            || passing == Passing::Few
            || limit.saturating_mul(row_bytes) <= 2 * PORTION_BYTES
            || limit * PAGE_BYTES <= self.rows.saturating_mul(row_bytes);
        if unpacks_less { chosen } else { Vec::new() }
    }
}
