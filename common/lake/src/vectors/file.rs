//! The file of an index, which is a Parquet file with one centroid in each row.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::Float32Type;
use arrow_array::{ArrayRef, ListArray, RecordBatch};
use futures::TryStreamExt;
use iceberg::spec::TableMetadata;
use parquet::basic::Compression;

use super::centroids::{Points, vectors};
use super::{CLUSTERS_MAX, Centroids, Index};
use crate::error::{InArrow, InParquet, LakeError, Result};
use crate::io::ObjectIo;
use crate::parquet::source::Source;
use crate::parquet::writer::{FileWriter, Format};

impl Index {
    pub async fn write(&self, io: &Arc<dyn ObjectIo>, metadata: &TableMetadata, centroids: &Centroids) -> Result<()> {
        let rows = centroids.iter().map(|centroid| Some(centroid.iter().copied().map(Some)));
        let column: ArrayRef = Arc::new(ListArray::from_iter_primitive::<Float32Type, _, _>(rows));
        let batch = RecordBatch::try_from_iter([("centroid", column)]).in_arrow(&self.url)?;
        let format = Format::new(metadata, batch.schema(), Compression::SNAPPY, false);
        let mut writer = FileWriter::create(io, self.url.clone(), format)?;
        if let Err(error) = writer.write(&batch).await {
            writer.abort().await;
            return Err(error);
        }
        writer.finish().await.map(drop)
    }

    /// Returns `None` if the file is lost or damaged. It holds no rows, so the table then works as if it had no index.
    pub async fn read(&self, io: &Arc<dyn ObjectIo>) -> Result<Option<Centroids>> {
        match self.decode(io).await {
            Err(error)
                if error.is_missing() || matches!(error, LakeError::Damaged { .. } | LakeError::Outside { .. }) =>
            {
                tracing::warn!(%error, "could not read a vector index; train it again");
                Ok(None)
            }
            other => other.map(Some),
        }
    }

    async fn decode(&self, io: &Arc<dyn ObjectIo>) -> Result<Centroids> {
        let batches = Source::open_whole(io, &self.url).await?.into_batches().build().in_parquet(&self.url)?;
        let batches: Vec<RecordBatch> = batches.try_collect().await.in_parquet(&self.url)?;
        let lists = batches.iter().filter_map(|batch| batch.column_by_name("centroid")?.as_list_opt());
        let rows: Vec<&[f32]> = lists.flat_map(vectors).collect();
        let dimensions = rows.first().map_or(0, |row| row.len());
        let is_valid = rows.len() <= CLUSTERS_MAX as usize && rows.iter().all(|row| row.len() == dimensions);
        let centroids = is_valid.then(|| Centroids::new(Points { dimensions, values: rows.concat() }));
        centroids.flatten().ok_or_else(|| LakeError::damaged(&self.url, "it does not contain valid centroids"))
    }
}
