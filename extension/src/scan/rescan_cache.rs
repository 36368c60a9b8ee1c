//! Caches the rows of a parameterized scan that PostgreSQL restarts for each row of an outer query.
//!
//! The engine runs the query once without the parameterized conditions. Each rescan then looks up its rows by hash.

use std::collections::HashMap;

use coldfront_core::types::ColumnType;
use serde::{Deserialize, Serialize};

use super::{
    batch::{self, Batch},
    keys::{self, PlannedKey},
    node::ScanNode,
    output::Output,
    stream::Stream,
};
use crate::{
    delta::Tombstones,
    deparse::template::Template,
    error::Result,
    pg::{handles::Slot, interrupts},
};

/// This many scans cost more than reading all rows, unless the table is large.
const FEW_SCANS: f64 = 4.0;
/// The number of rows that the engine reads in the time that one selective scan takes.
const ROWS_PER_SCAN: f64 = 50_000.0;
/// An estimate of the memory that the hash table needs for a row.
const BYTES_PER_ROW: usize = 48;

/// The query that fills the cache.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RescanPlan {
    /// Returns `columns`, followed by the scan's own outputs.
    pub sql: Template,
    keys: Vec<PlannedKey>,
    /// The column that each key compares.
    pub columns: Vec<Output>,
    /// The number of scans after which the cache pays off.
    after: u32,
}

impl RescanPlan {
    /// `select` builds the query from the expressions that must come first in its select list.
    pub fn new(
        keys: Vec<PlannedKey>,
        columns: Vec<Output>,
        table_rows: f64,
        select: impl FnOnce(&[String]) -> Template,
    ) -> Self {
        let names: Vec<String> = columns.iter().map(Output::of_table).collect();
        let after = FEW_SCANS.max(table_rows / ROWS_PER_SCAN) as u32;
        Self { sql: select(&names), keys, columns, after }
    }

    /// Returns the index and type of each column that is compared for equality.
    fn equal_columns(&self) -> impl Iterator<Item = (usize, ColumnType)> {
        self.keys.iter().zip(&self.columns).enumerate().filter_map(|(n, (key, column))| match column {
            Output::Column { ty, .. } if key.equal_type().is_some() => Some((n, *ty)),
            _ => None,
        })
    }
}

/// The state of a scan node's cache.
pub enum RescanCache {
    /// The node has been scanned this many times.
    Counting(u32),
    /// The current query fills the cache.
    Filling,
    Filled(Box<CachedRows>),
    /// The rows did not fit in memory, so each scan queries the engine.
    Disabled,
}

impl RescanCache {
    /// Counts a scan, and returns whether it is time to fill the cache.
    pub fn count_scan(&mut self, plan: &RescanPlan) -> bool {
        let Self::Counting(scans) = self else { return false };
        *scans += 1;
        *scans > plan.after
    }
}

/// The cached rows, with a chained hash table on their equality keys.
#[derive(Default)]
pub struct CachedRows {
    /// The key columns and the output columns of each batch.
    batches: Vec<(Batch, Batch)>,
    /// The number of the first row of each batch.
    starts: Vec<u32>,
    /// The last row with each hash.
    last: HashMap<u64, u32>,
    /// For each row, the previous row with the same hash.
    previous: Vec<Option<u32>>,
    /// The rows that the current scan has yet to return, in reverse order.
    found: Vec<u32>,
}

impl CachedRows {
    /// Reads the result of the plan's query. Returns `None` if it does not fit in memory.
    pub fn read(plan: &RescanPlan, stream: &mut Stream, tombstones: Option<&Tombstones>) -> Result<Option<Self>> {
        let Some(batches) = stream.collect(BYTES_PER_ROW)? else { return Ok(None) };
        let mut cache = Self::default();
        for mut rows in batches {
            interrupts::serve();
            let keys = rows.take_columns(plan.columns.len());
            let start = cache.len() as u32;
            for row in 0..rows.rows {
                let hash = match (tombstones, rows.id(row)) {
                    (Some(tombstones), Some(id)) if tombstones.has(id) => None,
                    // SAFETY: the key columns were converted to these types.
                    _ => unsafe { keys::digest(plan.equal_columns().map(|(n, ty)| Some((ty, keys.value(n, row)?)))) },
                };
                cache.previous.push(hash.and_then(|hash| cache.last.insert(hash, start + row as u32)));
            }
            cache.starts.push(start);
            cache.batches.push((keys, rows));
        }
        Ok(Some(cache))
    }

    /// Looks up the rows for the node's current parameters. Returns false if there are none.
    pub fn find(&mut self, plan: &RescanPlan, node: &ScanNode) -> bool {
        self.found.clear();
        let Some(wanted) = keys::values(&plan.keys, node) else { return false };
        let equal = plan.keys.iter().zip(&wanted).filter_map(|(key, value)| Some(Some((key.equal_type()?, *value))));
        // SAFETY: each value has the type of its key.
        let mut at = unsafe { keys::digest(equal) }.and_then(|hash| self.last.get(&hash).copied());
        while let Some(row) = at {
            let (batch, offset) = self.locate(row);
            let keys = &self.batches[batch].0;
            // SAFETY: columns and values have the types that the plan compares.
            let is_match = plan.keys.iter().zip(&wanted).enumerate().all(|(number, (key, value))| unsafe {
                keys.value(number, offset).is_some_and(|column| key.holds(column, *value))
            });
            if is_match {
                self.found.push(row);
            }
            at = self.previous[row as usize];
        }
        !self.found.is_empty()
    }

    fn locate(&self, row: u32) -> (usize, usize) {
        let batch = self.starts.partition_point(|start| *start <= row) - 1;
        (batch, (row - self.starts[batch]) as usize)
    }

    /// Stores the next row of the current scan, in the order in which the engine sent them. Returns false at the end.
    ///
    /// # Safety
    /// `slot` is the node's scan slot, and has been cleared.
    pub unsafe fn store_next(&mut self, slot: Slot<'_>) -> bool {
        let Some(row) = self.found.pop() else { return false };
        let (batch, offset) = self.locate(row);
        // SAFETY: the scan slot has all attributes that the batch fills.
        unsafe { batch::store(&self.batches[batch].1, offset, slot) };
        true
    }

    pub fn len(&self) -> usize {
        self.previous.len()
    }

    /// Discards the rows that the current scan has not returned.
    pub fn end_scan(&mut self) {
        self.found.clear();
    }
}
