//! Writes deletion vectors, which replace position delete files in format version 3. Spec, "Deletion Vectors".

use std::sync::Arc;

use iceberg::spec::{DataContentType, DataFileBuilder, DataFileFormat, TableMetadata};

use super::DeletedRows;
use crate::deletes::positions;
use crate::error::Result;
use crate::io::ObjectIo;
use crate::metadata::{NewFile, writable};
use crate::parquet::data_file;
use crate::store::object_url;

/// Writes a Puffin file with one vector.
pub async fn write(io: &Arc<dyn ObjectIo>, metadata: &TableMetadata, rows: DeletedRows) -> Result<NewFile> {
    let blob = positions::encode_vector(&rows.positions);
    let content = positions::puffin_file(&blob, &rows.path, rows.positions.len());
    let url = object_url::join(&writable::data_dir(metadata), &format!("{}-deletes.puffin", uuid::Uuid::new_v4()));
    let file = data_file::build(
        DataFileBuilder::default()
            .content(DataContentType::PositionDeletes)
            .file_path(url.clone())
            .file_format(DataFileFormat::Puffin)
            .file_size_in_bytes(content.len() as u64)
            .partition_spec_id(rows.partition.spec_id)
            .partition(rows.partition.values)
            .record_count(rows.positions.len())
            .referenced_data_file(Some(rows.path))
            .content_offset(Some(positions::VECTOR_OFFSET as i64))
            .content_size_in_bytes(Some(blob.len() as i64)),
    )?;
    io.put(&url, content.into()).await?;
    Ok(NewFile { file, spec_id: rows.partition.spec_id })
}
