//! Reads and encodes position deletes. Spec, "Position Delete Files" and "Deletion Vectors".

use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{Array, Int64Array, RecordBatch, StringArray};
use arrow_schema::{DataType, Field, Schema};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use iceberg::spec::{DataFile, DataFileFormat};
use parquet::arrow::arrow_reader::{ArrowReaderOptions, ParquetRecordBatchReaderBuilder};
use parquet::arrow::arrow_writer::ArrowWriterOptions;
use parquet::arrow::{ArrowWriter, PARQUET_FIELD_ID_META_KEY, ProjectionMask};
use parquet::basic::Compression;
use parquet::errors::ParquetError;
use roaring::RoaringTreemap;

use crate::error::{InParquet, LakeError, Result};
use crate::io::ObjectIo;
use crate::manifest::field::{DELETE_FILE_PATH, DELETE_POSITION};
use crate::parquet::checksum::{self, Sink};
use crate::parquet::writer;
use crate::read::Reader;

const BATCH_ROWS: usize = 8192;
/// Delete files up to this size are cached, because compaction reads them once to plan and once to rewrite.
const CACHED_MAX_BYTES: usize = 256 * 1024;
const VECTOR_MAGIC: &[u8] = &[0xD1, 0xD3, 0x39, 0x64];

/// Deleted row positions, by the path of their data file.
pub type Positions = HashMap<String, RoaringTreemap>;

/// Reads a position delete file or a deletion vector, and verifies its checksums.
pub async fn read(reader: &Reader, file: &DataFile) -> Result<Positions> {
    match file.file_format() {
        DataFileFormat::Parquet => read_parquet(reader, file.file_path()).await,
        DataFileFormat::Puffin => read_vector(reader, file).await,
        format => Err(LakeError::Refused(format!(
            "delete file {} has format {format}, which is not supported",
            file.file_path()
        ))),
    }
}

pub async fn read_parquet(reader: &Reader, url: &str) -> Result<Positions> {
    let bytes = reader.get(url).await?;
    let (name, file) = (url.to_owned(), bytes.clone());
    let positions = tokio::task::spawn_blocking(move || decode(&name, file)).await;
    let positions = positions.map_err(|error| LakeError::damaged(url, error))??;
    if bytes.len() <= CACHED_MAX_BYTES {
        reader.cache(url, &bytes);
    }
    Ok(positions)
}

/// Returns the positions that Parquet delete files remove from the data files in `wanted`. A delete file may refer to many
/// others, whose positions are not kept.
pub async fn read_all(reader: &Reader, urls: HashSet<&str>, wanted: HashSet<&str>) -> Result<Positions> {
    let urls: Vec<String> = urls.into_iter().map(str::to_owned).collect();
    let reads = futures::stream::iter(urls).map(|url| async move { read_parquet(reader, &url).await });
    let (mut reads, mut all) = (reads.buffer_unordered(super::CONCURRENT_READS), Positions::new());
    while let Some(deleted) = reads.try_next().await? {
        for (path, rows) in deleted.into_iter().filter(|(path, _)| wanted.contains(path.as_str())) {
            *all.entry(path).or_default() |= rows;
        }
    }
    Ok(all)
}

pub(crate) fn decode(url: &str, file: Bytes) -> Result<Positions> {
    checksum::verify_file(url, &file)?;
    let options = ArrowReaderOptions::new().with_skip_arrow_metadata(true);
    let batches = ParquetRecordBatchReaderBuilder::try_new_with_options(file, options).and_then(|builder| {
        let projection = ProjectionMask::columns(builder.parquet_schema(), ["file_path", "pos"]);
        builder.with_projection(projection).with_batch_size(BATCH_ROWS).build()
    });
    let mut deleted = Positions::new();
    for batch in batches.map_err(|error| LakeError::damaged(url, error))? {
        let batch = batch.map_err(|error| LakeError::damaged(url, error))?;
        add_batch(&batch, &mut deleted).ok_or_else(|| LakeError::damaged(url, "it is not a position delete file"))?;
    }
    Ok(deleted)
}

fn add_batch(batch: &RecordBatch, deleted: &mut Positions) -> Option<()> {
    let paths = batch.column_by_name("file_path")?.as_string_opt::<i32>()?;
    let positions = batch.column_by_name("pos")?.as_primitive_opt::<Int64Type>()?;
    (paths.null_count() == 0 && positions.null_count() == 0).then_some(())?;
    let mut row = 0;
    while row < paths.len() {
        let path = paths.value(row);
        let bitmap = deleted.entry(path.to_owned()).or_default();
        while row < paths.len() && paths.value(row) == path {
            bitmap.insert(positions.value(row).try_into().ok()?);
            row += 1;
        }
    }
    Some(())
}

async fn read_vector(reader: &Reader, file: &DataFile) -> Result<Positions> {
    let url = file.file_path();
    let (Some(data_file), Some(offset @ 0..), Some(length @ 1..)) =
        (file.referenced_data_file(), file.content_offset(), file.content_size_in_bytes())
    else {
        return Err(LakeError::damaged(url, "its manifest entry does not locate a deletion vector"));
    };
    let bitmap = vector_at(&**reader.io(), url, offset as u64..offset as u64 + length as u64).await?;
    Ok(HashMap::from([(data_file, bitmap)]))
}

/// Reads a deletion vector, and verifies its checksum.
pub(crate) async fn vector_at(io: &dyn ObjectIo, url: &str, range: Range<u64>) -> Result<RoaringTreemap> {
    let invalid = || LakeError::damaged(url, format!("the deletion vector at offset {} is invalid", range.start));
    decode_vector(&io.get_range(url, range.clone()).await?).ok_or_else(invalid)
}

/// Puffin specification, "deletion-vector-v1": a length, a magic number, a portable Roaring bitmap and a CRC.
fn decode_vector(blob: &[u8]) -> Option<RoaringTreemap> {
    let (length, rest) = blob.split_first_chunk()?;
    let (content, rest) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
    (crc32fast::hash(content) == u32::from_be_bytes(*rest.first_chunk()?)).then_some(())?;
    RoaringTreemap::deserialize_from(content.strip_prefix(VECTOR_MAGIC)?).ok()
}

pub(crate) fn encode_vector(positions: &RoaringTreemap) -> Vec<u8> {
    let mut content = VECTOR_MAGIC.to_vec();
    positions.serialize_into(&mut content).expect("writing to memory cannot fail");
    [&(content.len() as u32).to_be_bytes()[..], &content, &crc32fast::hash(&content).to_be_bytes()].concat()
}

/// Encodes a position delete file. `deleted` must be sorted by path.
pub(crate) fn encode(url: &str, deleted: &[(&str, &RoaringTreemap)]) -> Result<Vec<u8>> {
    let field = |name, kind, id: i32| {
        Field::new(name, kind, false).with_metadata([(PARQUET_FIELD_ID_META_KEY.to_owned(), id.to_string())].into())
    };
    let fields =
        vec![field("file_path", DataType::Utf8, DELETE_FILE_PATH), field("pos", DataType::Int64, DELETE_POSITION)];
    let schema = Arc::new(Schema::new(fields));
    // Readers match delete files to data files by the bounds of the path, so these are not truncated.
    let properties = writer::base_properties(Compression::SNAPPY)
        .set_statistics_truncate_length(None)
        .set_column_dictionary_enabled("pos".into(), false);
    let options = ArrowWriterOptions::new().with_properties(properties.build()).with_skip_arrow_metadata(true);
    let write = || {
        let mut file = ArrowWriter::try_new_with_options(Sink::default(), Arc::clone(&schema), options)?;
        for (path, positions) in deleted {
            let paths = StringArray::from(vec![*path; BATCH_ROWS.min(positions.len() as usize)]);
            let mut positions = positions.iter().map(|position| position as i64).peekable();
            while positions.peek().is_some() {
                let chunk = Int64Array::from_iter_values(positions.by_ref().take(BATCH_ROWS));
                let paths = paths.slice(0, chunk.len());
                file.write(&RecordBatch::try_new(Arc::clone(&schema), vec![Arc::new(paths), Arc::new(chunk)])?)?;
            }
        }
        let (mut file, _) = file.into_serialized_writer()?;
        writer::write_footer(&mut file, url)?;
        Ok::<_, ParquetError>(file.inner_mut().take())
    };
    write().in_parquet(&format!("could not write {url}"))
}

const PUFFIN_MAGIC: &[u8] = b"PFA1";
/// Where [`puffin_file`] puts its vector.
pub const VECTOR_OFFSET: usize = PUFFIN_MAGIC.len();
/// The field ID of the metadata column `_pos`.
const ROW_POSITION: i32 = i32::MAX - 2;

/// Returns a Puffin file with one encoded vector, which deletes so many rows of a data file.
pub fn puffin_file(vector: &[u8], data_file: &str, rows: u64) -> Vec<u8> {
    let footer = serde_json::json!({"blobs": [{
        "type": "deletion-vector-v1", "fields": [ROW_POSITION], "snapshot-id": -1, "sequence-number": -1,
        "offset": VECTOR_OFFSET, "length": vector.len(),
        "properties": {"referenced-data-file": data_file, "cardinality": rows.to_string()},
    }]});
    let (footer, flags, magic) = (footer.to_string(), [0; 4], PUFFIN_MAGIC);
    [magic, vector, magic, footer.as_bytes(), &(footer.len() as u32).to_le_bytes(), &flags, magic].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deletion_vector_is_decoded_and_verified() {
        let bitmap = RoaringTreemap::from([0, 7, 1 << 33]);
        let mut blob = encode_vector(&bitmap);
        assert_eq!(decode_vector(&blob), Some(bitmap));
        *blob.iter_mut().nth_back(4).unwrap() ^= 1;
        assert_eq!(decode_vector(&blob), None);
    }
}
