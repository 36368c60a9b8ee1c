//! Computes the clusters of new rows, and sorts the rows by the first of them.
//!
//! A search reads whole row groups, so it gains most if each cluster is in one place. Sorting therefore goes beyond
//! memory: rows are distributed to buckets of adjacent clusters in a temporary file, and each bucket is sorted by itself.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::Int32Type;
use arrow_array::{Int32Array, RecordBatch};
use iceberg::spec::{SortField, TableMetadata};

use super::spill::Spill;
use super::table::SPILLING;
use super::{Options, keys};
use crate::error::{InArrow, LakeError, Result};
use crate::io::ObjectIo;
use crate::parquet::adapt;
use crate::vectors::{self, Centroids, Index};

const BUCKETS: usize = 256;
/// The size of the temporary file at which its rows are written, and the next ones are sorted separately.
const SPILL_MAX_BYTES: u64 = 4 << 30;
const ASSIGNING: &str = "could not compute the clusters of new rows";

pub struct ClusterSorter {
    indexes: Vec<Index>,
    /// The centroids of each index, which are read with the first rows.
    centroids: Vec<Option<Arc<Centroids>>>,
    order: SortField,
    directory: PathBuf,
    memory_bytes: usize,
    batches: Vec<RecordBatch>,
    batch_bytes: usize,
    spill: Option<Spill>,
    /// The parts of the temporary file for each bucket. The last bucket holds the unassigned rows.
    buckets: Vec<Vec<Range<u64>>>,
}

impl ClusterSorter {
    /// Returns `None` if the table has no vector index.
    pub fn new(metadata: &TableMetadata, options: &Options) -> Option<Self> {
        Some(Self {
            order: vectors::order(metadata)?,
            indexes: Index::all(metadata).collect(),
            centroids: Vec::new(),
            directory: options.spill_directory.clone().unwrap_or_else(std::env::temp_dir),
            memory_bytes: options.memory_bytes / 2,
            batches: Vec::new(),
            batch_bytes: 0,
            spill: None,
            buckets: vec![Vec::new(); BUCKETS + 1],
        })
    }

    /// Adds rows in the table's schema.
    pub async fn add(&mut self, io: &Arc<dyn ObjectIo>, mut batch: RecordBatch) -> Result<()> {
        for (at, index) in self.indexes.iter().enumerate() {
            if at == self.centroids.len() {
                self.centroids.push(index.read(io).await?.map(Arc::new));
            }
            let (index, centroids) = (index.clone(), self.centroids[at].clone());
            let assigned = tokio::task::spawn_blocking(move || assign(&batch, &index, centroids.as_deref()));
            batch = assigned.await.map_err(LakeError::Task)??;
        }
        self.batch_bytes += adapt::slice_bytes(&batch);
        self.batches.push(batch);
        if self.batch_bytes >= self.memory_bytes { self.distribute() } else { Ok(()) }
    }

    /// Whether the rows have to be taken now, because a bucket would otherwise outgrow the memory.
    pub fn is_full(&self) -> bool {
        let sizes = self.buckets.iter().map(|parts| parts.iter().map(|part| part.end - part.start).sum::<u64>());
        sizes.clone().sum::<u64>() >= SPILL_MAX_BYTES || sizes.max() >= Some(self.memory_bytes as u64)
    }

    /// Removes and returns the rows of the lowest clusters, in order.
    pub fn next_rows(&mut self) -> Result<Option<Vec<RecordBatch>>> {
        if self.spill.is_none() {
            return Ok(Some(self.take_sorted()?).filter(|batches| !batches.is_empty()));
        }
        self.distribute()?;
        let (Some(spill), Some(bucket)) = (&self.spill, self.buckets.iter_mut().find(|parts| !parts.is_empty())) else {
            self.spill = None;
            return Ok(None);
        };
        for part in std::mem::take(bucket) {
            self.batches.extend(spill.read(part).in_arrow(SPILLING)?);
        }
        self.take_sorted().map(Some)
    }

    fn take_sorted(&mut self) -> Result<Vec<RecordBatch>> {
        self.batch_bytes = 0;
        Ok(keys::sort(std::mem::take(&mut self.batches), std::slice::from_ref(&self.order))?.batches)
    }

    /// Moves the rows from memory to their buckets.
    fn distribute(&mut self) -> Result<()> {
        let (first_id, count) =
            (self.indexes[0].first_id(), self.centroids[0].as_ref().map_or(1, |all| all.iter().len()));
        for batch in self.take_sorted()? {
            let spill = match &mut self.spill {
                Some(spill) => spill,
                none => none.insert(Spill::create(&self.directory).in_arrow(SPILLING)?),
            };
            let ids = batch.column(position(&batch, self.order.source_id)?).as_primitive::<Int32Type>();
            let bucket = |id: Option<i32>| id.map_or(BUCKETS, |id| (id - first_id) as usize * BUCKETS / count);
            let (buckets, mut start): (Vec<usize>, _) = (ids.iter().map(bucket).collect(), 0);
            for run in buckets.chunk_by(|one, next| one == next) {
                let part = spill.write(batch.schema_ref(), &[batch.slice(start, run.len())]).in_arrow(SPILLING)?;
                self.buckets[run[0]].push(part);
                start += run.len();
            }
        }
        Ok(())
    }
}

fn position(batch: &RecordBatch, field_id: i32) -> Result<usize> {
    let found = batch.schema_ref().fields().iter().position(|field| adapt::field_id(field) == Some(field_id));
    found.ok_or_else(|| LakeError::Refused(format!("{ASSIGNING}: field {field_id} does not exist")))
}

/// Replaces the cluster column of an index.
fn assign(batch: &RecordBatch, index: &Index, centroids: Option<&Centroids>) -> Result<RecordBatch> {
    let mut columns = batch.columns().to_vec();
    let ids = match centroids.zip(columns[position(batch, index.vector_field)?].as_list_opt()) {
        Some((centroids, list)) => {
            centroids.assign(list).into_iter().map(|at| Some(index.first_id() + at? as i32)).collect()
        }
        None => Int32Array::new_null(batch.num_rows()),
    };
    columns[position(batch, index.cluster_field)?] = Arc::new(ids);
    RecordBatch::try_new(batch.schema(), columns).in_arrow(ASSIGNING)
}
