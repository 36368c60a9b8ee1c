//! Writes the data files and delete files of a table. They become part of it through [`crate::commit::build`].

mod clusters;
pub mod floor;
pub mod foreign;
mod keys;
mod spill;
mod table;
#[cfg(test)]
mod tests;
mod transform;
mod vector;

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use iceberg::spec::{DataContentType, FormatVersion, TableMetadata};
pub use keys::{Run, UNSORTED_PROPERTY, note_unsorted, sort, table_order};
use parquet::file::metadata::ParquetMetaDataReader;
use roaring::RoaringTreemap;
pub use table::{Options, TableWriter};

use crate::deletes::positions;
use crate::error::{InParquet, LakeError, Result};
use crate::io::{self, ObjectIo};
use crate::metadata::{NewFile, writable};
use crate::parquet::data_file;
pub use crate::parquet::data_file::Partition;
use crate::parquet::writer::Written;

const CONCURRENT_UPLOADS: usize = 16;

/// Rows to delete from one data file.
pub struct DeletedRows {
    /// The path exactly as the manifest has it.
    pub path: String,
    /// The partition of the data file, which may belong to an earlier spec. Readers apply a delete file only within it.
    pub partition: Partition,
    pub positions: RoaringTreemap,
}

/// Writes one position delete file for each data file. If one fails, the others are deleted.
///
/// Format version 3 gets deletion vectors, whose positions must include the rows that were deleted before.
pub async fn position_deletes(
    io: &Arc<dyn ObjectIo>,
    metadata: &TableMetadata,
    mut deleted: Vec<DeletedRows>,
) -> Result<Vec<NewFile>> {
    deleted.retain(|rows| !rows.positions.is_empty());
    let failure = std::sync::OnceLock::new();
    let writes = futures::stream::iter(deleted).map(|rows| async {
        if failure.get().is_some() {
            return None;
        }
        delete_file(io, metadata, rows).await.map_err(|error| failure.set(error).is_ok()).ok()
    });
    let files: Vec<Option<NewFile>> = writes.buffered(CONCURRENT_UPLOADS).collect().await;
    let files: Vec<NewFile> = files.into_iter().flatten().collect();
    let Some(error) = failure.into_inner() else { return Ok(files) };
    discard(io, &files).await;
    Err(error)
}

async fn delete_file(io: &Arc<dyn ObjectIo>, metadata: &TableMetadata, rows: DeletedRows) -> Result<NewFile> {
    if metadata.format_version() == FormatVersion::V3 {
        return vector::write(io, metadata, rows).await;
    }
    let DeletedRows { path, partition, positions } = rows;
    let url = writable::new_file_url(metadata, "-deletes");
    let (name, target) = (url.clone(), path.clone());
    let encoded = tokio::task::spawn_blocking(move || positions::encode(&name, &[(&target, &positions)]));
    let content = Bytes::from(encoded.await.map_err(LakeError::Task)??);
    let footer =
        ParquetMetaDataReader::new().parse_and_finish(&content).in_parquet(&format!("could not write {url}"))?;
    let written = Written { url, metadata: Arc::new(footer), bytes: content.len() as u64, nan_counts: HashMap::new() };
    let mut entry = data_file::builder(&written, &partition, metadata);
    let file = data_file::build(entry.content(DataContentType::PositionDeletes).referenced_data_file(Some(path)))?;
    io.put(&written.url, content).await?;
    Ok(NewFile { file, spec_id: partition.spec_id })
}

/// Deletes files that will not be committed, if possible.
pub async fn discard(io: &Arc<dyn ObjectIo>, files: &[NewFile]) {
    let urls: Vec<String> = files.iter().map(|new| new.file.file_path().to_owned()).collect();
    io::discard(io.as_ref(), &urls).await;
}
