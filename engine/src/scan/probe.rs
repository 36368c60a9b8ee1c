//! Prunes files and row groups by the clusters of a vector index. All rows of the remaining row groups are candidates.

use std::ops::Range;
use std::sync::Arc;

use coldfront_lake::io::ObjectIo;
use coldfront_lake::vectors::{Centroids, Index};
use coldfront_lake::{LakeError, Result};
use futures::{StreamExt, TryStreamExt};

use super::data_file::DataFile;
use super::pruning::Predicates;
use super::{REQUESTS_MAX, Scan};
use crate::duckdb::table_scan::Scalar;
use crate::storage::{RowGroup, TableIo};

/// The clusters that a search reads.
#[derive(Clone)]
pub struct Probe {
    cluster_field: i32,
    /// The IDs of all clusters of the index. A row with another ID is unassigned, and is always read.
    known: Range<i128>,
    /// These are sorted.
    wanted: Vec<i128>,
}

/// Returns the centroids of an index, unless its file is lost.
pub async fn read_centroids(io: &TableIo, index: &Index) -> Result<Option<Arc<Centroids>>> {
    let read = async {
        let shared: Arc<dyn ObjectIo> = Arc::new(io.clone());
        // The absence is not cached, because the file may be restored.
        let centroids = index.read(&shared).await.map_err(Some)?.ok_or(None)?;
        let bytes = centroids.memory_bytes();
        Ok::<_, Option<LakeError>>((centroids, bytes))
    };
    match io.objects.cache.get_or_parse(io.key.child(&index.url).child("centroids"), read).await {
        Ok(centroids) => Ok(Some(centroids)),
        Err(error) => error.map_or(Ok(None), Err),
    }
}

impl Probe {
    /// `ranking` has the positions of all centroids, of which the first `count` are probed.
    pub fn new(index: &Index, ranking: &[usize], count: usize) -> Self {
        let id = |position: usize| i128::from(index.first_id()) + position as i128;
        let mut wanted: Vec<i128> = ranking.iter().take(count).copied().map(id).collect();
        wanted.sort_unstable();
        Self { cluster_field: index.cluster_field, known: id(0)..id(ranking.len()), wanted }
    }

    pub fn clusters(&self) -> usize {
        self.wanted.len()
    }

    pub(super) fn needs_file(&self, file: &DataFile) -> bool {
        let column = file.statistics.column(self.cluster_field);
        column.is_none_or(|column| self.needs(column.lower.as_ref().zip(column.upper.as_ref()), column.nulls))
    }

    /// `leaf_ids` has the field ID of each chunk.
    pub(super) fn needs_row_group(&self, group: &RowGroup, leaf_ids: &[Option<i32>]) -> bool {
        let chunk = group.chunks.iter().zip(leaf_ids).find(|(_, id)| **id == Some(self.cluster_field));
        chunk.is_none_or(|(chunk, _)| self.needs(chunk.bounds.as_ref().map(|(low, high)| (low, high)), chunk.nulls))
    }

    fn needs(&self, bounds: Option<(&Scalar, &Scalar)>, nulls: Option<u64>) -> bool {
        let (Some((Scalar::Integer(lower), Scalar::Integer(upper))), Some(0)) = (bounds, nulls) else { return true };
        let next = self.wanted.get(self.wanted.partition_point(|id| id < lower));
        !self.known.contains(lower) || !self.known.contains(upper) || next.is_some_and(|id| id <= upper)
    }
}

impl Scan {
    /// Returns the mean share of the stored rows that these probes read.
    pub async fn probed_fraction(&self, probes: &[Probe]) -> Result<Option<f64>> {
        let files = self.data_files(&Predicates::new(&self.metadata, Vec::new())).await?;
        let stored = files.iter().map(|file| file.rows).sum::<u64>() * probes.len() as u64;
        let count = |file: Arc<DataFile>| async move {
            let footer = self.io.object(file.url.clone()).footer(file.size).await?;
            let ids = self.leaf_ids(&footer);
            let rows = |group: &RowGroup| {
                let readers = probes.iter().filter(|probe| probe.needs_row_group(group, &ids));
                readers.count() as u64 * (group.rows.end - group.rows.start)
            };
            Ok::<u64, LakeError>(footer.row_groups.iter().map(rows).sum())
        };
        let read: Vec<u64> =
            futures::stream::iter(files).map(count).buffer_unordered(REQUESTS_MAX).try_collect().await?;
        Ok((stored > 0).then(|| read.iter().sum::<u64>() as f64 / stored as f64))
    }
}
