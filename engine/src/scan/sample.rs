//! Restricts a scan to evenly spaced row groups, so that ANALYZE reads a bounded part of a large table.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, OnceLock};

use coldfront_lake::parquet::writer::ROW_GROUP_ROWS;
use iceberg::spec::Schema;

use super::data_file::DataFile;
use crate::duckdb::table_scan::Scalar;

/// A file is divided into parts of this many rows, each of which has the same chance to be read.
const PART_ROWS: u64 = ROW_GROUP_ROWS as u64;
/// Opening a file costs about as much as reading this many rows.
const FILE_ROWS_MIN: u64 = 4096;

pub struct Sample {
    rows: u64,
    /// The numbers of the chosen parts of each file. This is unset if all rows are read.
    parts: OnceLock<HashMap<Arc<str>, Vec<u64>>>,
}

impl Sample {
    pub fn new(rows: u64) -> Self {
        Self { rows, parts: OnceLock::new() }
    }

    /// Chooses the parts, and removes the files that have none.
    pub(super) fn choose(&self, files: &mut Vec<Arc<DataFile>>, schema: &Schema) {
        let total: u64 = files.iter().map(|file| file.rows.max(FILE_ROWS_MIN)).sum();
        if total <= self.rows {
            return;
        }
        sort_by_values(files, schema);
        let choose = || {
            let count: u64 = files.iter().map(|file| file.rows.div_ceil(PART_ROWS)).sum();
            let wanted = ((count as f64 * self.rows as f64 / total as f64).ceil() as u64).max(1);
            let all = files.iter().flat_map(|file| (0..file.rows.div_ceil(PART_ROWS)).map(move |part| (file, part)));
            let mut chosen = HashMap::<_, Vec<u64>>::new();
            // The first and the last part are among them, so that histograms reach the oldest and the newest values.
            let numbers: HashSet<u64> = match wanted {
                1 => [count / 2].into(),
                _ => (0..wanted).map(|at| at * (count - 1) / (wanted - 1)).collect(),
            };
            for ((file, part), _) in all.zip(0..).filter(|(_, at)| numbers.contains(at)) {
                chosen.entry(file.url.clone()).or_default().push(part);
            }
            chosen
        };
        let parts = self.parts.get_or_init(choose);
        files.retain(|file| parts.contains_key(&file.url));
    }

    /// Whether a row group has the first row of a chosen part or begins in one.
    pub(super) fn has(&self, file: &DataFile, rows: &std::ops::Range<u64>) -> bool {
        let is_in = |part: &u64| rows.contains(&(part * PART_ROWS)) || rows.start / PART_ROWS == *part;
        self.parts.get().is_none_or(|parts| parts.get(&file.url).is_some_and(|parts| parts.iter().any(is_in)))
    }
}

/// Sorts files by the integer or time column in which they overlap least, so that evenly spaced files cover its range. Their
/// order in the manifests says little, because one commit can add a year of them.
fn sort_by_values(files: &mut [Arc<DataFile>], schema: &Schema) {
    let range = |file: &DataFile, field_id| {
        let column = file.statistics.column(field_id)?;
        match (column.lower?, column.upper?) {
            (Scalar::Integer(lower), Scalar::Integer(upper)) => Some((lower, upper)),
            _ => None,
        }
    };
    let disjoint_pairs = |field_id: &i32| -> usize {
        let mut ranges: Vec<_> = files.iter().filter_map(|file| range(file, *field_id)).collect();
        ranges.sort_unstable();
        ranges.iter().map(|(_, upper)| ranges.len() - ranges.partition_point(|(lower, _)| lower <= upper)).sum()
    };
    if let Some(field_id) = schema.as_struct().fields().iter().map(|field| field.id).max_by_key(disjoint_pairs) {
        files.sort_by_cached_key(|file| (range(file, field_id), file.sequence_number));
    }
}
