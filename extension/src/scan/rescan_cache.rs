//! Rows that a scan keeps where PostgreSQL begins it anew for each row of an outer query. The engine is asked once for the rows
//! of all these scans, without the conditions that change, and the values of each scan find its own among them.

use std::collections::HashMap;

use arrow_array::RecordBatch;
use coldfront_core::{quote, types::ColumnType};
use pgrx::{PgMemoryContexts, pg_sys};
use serde::{Deserialize, Serialize};

use super::{
    batch::{self, Batch},
    keys::{self, PlannedKey},
    plan::{Output, ScanPlan},
    stream::unreadable,
};
use crate::{deparse::template::Template, error::Result};

/// A scan that begins as often has cost more than the rows of all, unless the table is large.
const FEW_SCANS: f64 = 4.0;
/// Rows that the engine reads in the time of a scan that finds few.
const ROWS_PER_SCAN: f64 = 50_000.0;

/// Digest, two links, and an entry among the first ones.
const BYTES_PER_ROW: usize = 48;

/// The statement for all scans of a node, as planned.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RescanPlan {
    /// Its first columns are those of `keys`.
    sql: Template,
    keys: Vec<PlannedKey>,
    columns: Vec<Output>,
    /// How many scans have to begin before it is worth it.
    after: u32,
}

impl RescanPlan {
    /// `select` makes the statement from the columns that have to stand first in it.
    pub fn new(
        keys: Vec<PlannedKey>,
        columns: Vec<Output>,
        table_rows: f64,
        select: impl FnOnce(&[String]) -> Template,
    ) -> Self {
        let names: Vec<String> = columns
            .iter()
            .map(|column| match column {
                Output::Column { ty, name, .. } => ty.to_wire(&quote::ident(name)),
                Output::Average { .. } => unreachable!("a key is a column"),
            })
            .collect();
        let after = FEW_SCANS.max(table_rows / ROWS_PER_SCAN) as u32;
        Self { sql: select(&names), keys, columns, after }
    }

    /// Columns that have to be equal to a value, by their numbers, and their types.
    fn equal_columns(&self) -> impl Iterator<Item = (usize, ColumnType)> {
        self.keys.iter().zip(&self.columns).enumerate().filter_map(|(n, (key, column))| match column {
            Output::Column { ty, .. } if key.equal_type().is_some() => Some((n, *ty)),
            _ => None,
        })
    }
}

/// What a node knows of its scans.
#[derive(Default)]
pub enum RescanCache {
    /// So many have begun.
    Counting(u32),
    /// Their rows are being read.
    Reading,
    Has(Box<CachedRows>),
    /// The engine is asked for each: their rows take more memory than a hash table may, or the plan keeps none.
    #[default]
    Nothing,
}

impl RescanCache {
    pub fn of(plan: &ScanPlan) -> Self {
        if plan.kept.is_some() { Self::Counting(0) } else { Self::Nothing }
    }

    /// Counts a scan; returns whether it is time to read the rows of all.
    pub fn counts(&mut self, plan: &ScanPlan, is_urgent: bool) -> bool {
        let (Self::Counting(begun), Some(kept)) = (&mut *self, &plan.kept) else { return false };
        *begun += 1;
        is_urgent || *begun > kept.after
    }

    /// The statement that reads what is kept, while it is read.
    pub fn sql<'a>(&self, plan: &'a ScanPlan) -> Option<&'a Template> {
        plan.kept.as_ref().filter(|_| matches!(self, Self::Reading)).map(|kept| &kept.sql)
    }
}

/// The rows, and where those of each value are.
pub struct CachedRows {
    /// Columns of the keys, and of the scan.
    batches: Vec<(Batch, Batch)>,
    /// Number of the first row of each batch.
    starts: Vec<u32>,
    /// Digest of each row's keys that have to be equal; none for a row that no scan finds.
    digests: Vec<Option<u64>>,
    first: HashMap<u64, u32>,
    /// The next row with the same digest, for each row.
    next: Vec<Option<u32>>,
    /// Rows of the present scan that are to be delivered, the last one first.
    found: Vec<u32>,
    /// Holds what input functions make for the rows.
    context: PgMemoryContexts,
}

impl CachedRows {
    pub fn new(context: PgMemoryContexts) -> Self {
        let (batches, starts, digests, next, found) = Default::default();
        Self { batches, starts, digests, first: HashMap::new(), next, found, context }
    }

    /// Adds rows of the engine, but those that are gone. False if there are too many.
    pub fn add(&mut self, plan: &ScanPlan, record: &RecordBatch, is_gone: impl Fn(u64) -> bool) -> Result<bool> {
        let Some(kept) = &plan.kept else { return Ok(false) };
        let rest: Vec<usize> = (kept.keys.len()..record.num_columns()).collect();
        let rest = record.project(&rest).map_err(|error| unreadable(&error))?;
        // SAFETY: the context lives as long as the executor's state.
        let (keys, rows) = unsafe {
            self.context.switch_to(|_| {
                Ok((
                    batch::convert(&kept.columns, false, record)?,
                    batch::convert(&plan.outputs, plan.with_row_ids, &rest)?,
                ))
            })
        }?;
        self.starts.push(u32::try_from(self.digests.len()).unwrap_or(u32::MAX));
        for row in 0..rows.rows {
            let digest = match rows.id(row) {
                Some(id) if is_gone(id) => None,
                // SAFETY: the columns were converted to these types.
                _ => unsafe { keys::digest(kept.equal_columns().map(|(n, ty)| Some((ty, keys.value(n, row)?)))) },
            };
            self.digests.push(digest);
        }
        self.batches.push((keys, rows));
        Ok(self.bytes() <= memory_limit() && u32::try_from(self.digests.len()).is_ok())
    }

    fn bytes(&self) -> usize {
        let columns: usize = self.batches.iter().map(|(keys, rows)| keys.bytes() + rows.bytes()).sum();
        // SAFETY: a live context.
        let made = unsafe { pg_sys::MemoryContextMemAllocated(self.context.value(), true) };
        columns + made + self.digests.len() * BYTES_PER_ROW
    }

    /// Lets scans find the rows, which come in the order in which the engine sent them.
    pub fn finish(&mut self) {
        self.next = vec![None; self.digests.len()];
        for (row, digest) in self.digests.drain(..).enumerate().rev() {
            if let Some(digest) = digest {
                self.next[row] = self.first.insert(digest, row as u32);
            }
        }
        self.digests.shrink_to_fit();
    }

    /// Looks for the rows of a scan; false if there are none.
    ///
    /// # Safety
    /// `values` were initialised for the node whose context is given.
    pub unsafe fn find(
        &mut self,
        plan: &ScanPlan,
        values: &[*mut pg_sys::ExprState],
        econtext: *mut pg_sys::ExprContext,
    ) -> bool {
        self.found.clear();
        let Some(kept) = &plan.kept else { return false };
        // SAFETY: the caller's promise.
        let Some(wanted) = (unsafe { keys::values(&kept.keys, values, econtext) }) else { return false };
        let equal = kept.keys.iter().zip(&wanted).filter_map(|(key, value)| Some(Some((key.equal_type()?, *value))));
        // SAFETY: values have their keys' types.
        let mut at = unsafe { keys::digest(equal) }.and_then(|digest| self.first.get(&digest).copied());
        while let Some(row) = at {
            let (batch, place) = self.place(row);
            let keys = &self.batches[batch].0;
            // SAFETY: columns and values have the types that the plan compares.
            let is_found = kept.keys.iter().zip(&wanted).enumerate().all(|(number, (key, value))| unsafe {
                keys.value(number, place).is_some_and(|column| key.holds(column, *value))
            });
            if is_found {
                self.found.push(row);
            }
            at = self.next[row as usize];
        }
        self.found.reverse();
        !self.found.is_empty()
    }

    fn place(&self, row: u32) -> (usize, usize) {
        let batch = self.starts.partition_point(|start| *start <= row) - 1;
        (batch, (row - self.starts[batch]) as usize)
    }

    /// Stores the next row of the scan; false at the end.
    ///
    /// # Safety
    /// The node's slot.
    pub unsafe fn store_next(&mut self, slot: *mut pg_sys::TupleTableSlot) -> bool {
        let Some(row) = self.found.pop() else { return false };
        let (batch, place) = self.place(row);
        // SAFETY: the caller's promise.
        unsafe { batch::store(&self.batches[batch].1, place, slot) };
        true
    }

    pub fn len(&self) -> usize {
        self.next.len()
    }

    /// Ends a scan before its last row.
    pub fn leave(&mut self) {
        self.found.clear();
    }

    /// Gives up what it has.
    pub fn forget(mut self) {
        // SAFETY: nothing refers to the rows any more.
        unsafe { self.context.reset() };
    }
}

/// What a hash table of PostgreSQL may take.
pub fn memory_limit() -> usize {
    // SAFETY: reads two settings.
    unsafe { pg_sys::get_hash_memory_limit() }
}
