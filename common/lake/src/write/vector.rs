//! Writes deletion vectors, which replace position delete files in format version 3. Spec, "Deletion Vectors".

use std::sync::Arc;

use iceberg::spec::{DataContentType, DataFileBuilder, DataFileFormat, TableMetadata};
use serde_json::json;

use super::DeletedRows;
use crate::deletes::positions;
use crate::error::Result;
use crate::io::ObjectIo;
use crate::metadata::{NewFile, writable};
use crate::parquet::data_file;
use crate::store::object_url;

const MAGIC: &[u8] = b"PFA1";
/// The field ID of the metadata column `_pos`.
const ROW_POSITION: i32 = i32::MAX - 2;

/// Writes a Puffin file with one vector.
pub async fn write(io: &Arc<dyn ObjectIo>, metadata: &TableMetadata, rows: DeletedRows) -> Result<NewFile> {
    let blob = positions::encode_vector(&rows.positions);
    let footer = json!({"blobs": [{
        "type": "deletion-vector-v1", "fields": [ROW_POSITION], "snapshot-id": -1, "sequence-number": -1,
        "offset": MAGIC.len(), "length": blob.len(),
        "properties": {"referenced-data-file": rows.path, "cardinality": rows.positions.len().to_string()},
    }]});
    let (footer, flags) = (footer.to_string(), [0; 4]);
    let content =
        [MAGIC, &blob, MAGIC, footer.as_bytes(), &(footer.len() as u32).to_le_bytes(), &flags, MAGIC].concat();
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
            .content_offset(Some(MAGIC.len() as i64))
            .content_size_in_bytes(Some(blob.len() as i64)),
    )?;
    io.put(&url, content.into()).await?;
    Ok(NewFile { file, spec_id: rows.partition.spec_id })
}
