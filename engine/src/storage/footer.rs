//! What the engine needs from the footer of a Parquet file: its checksums, and where each column is.

use std::ops::Range;
use std::sync::Arc;

use coldfront_lake::parquet::checksum::{self, Checksums};
use coldfront_lake::{LakeError, Result};
use parquet::basic::{Compression, ConvertedType, Encoding, Type};
use parquet::file::metadata::{ColumnChunkMetaData, ParquetMetaData, ParquetMetaDataReader};
use parquet::file::statistics::Statistics;

use super::Object;
use crate::duckdb::table_scan::Scalar;

/// The first read takes this much of the end of a file, which usually includes the whole footer.
const TAIL_BYTES: u64 = 64 << 10;
/// A file ends with the length of its footer and a magic number.
const TRAILER_BYTES: usize = 8;

#[derive(Default)]
pub struct Footer {
    pub checksums: Option<Checksums>,
    /// Whether ColdFront has encoded the file, and not only added checksums to one of DuckDB.
    pub is_own: bool,
    /// The bytes from here on include the footer, and the offset index of our own files.
    pub start: u64,
    /// For each leaf column, the field ID and the name of the top-level column that contains it.
    pub columns: Vec<(Option<i32>, String)>,
    /// This is empty if the footer is not understood here. DuckDB may still be able to read the file.
    pub row_groups: Vec<RowGroup>,
    /// A valid feature of the file that DuckDB cannot decode, such as "the codec LZ4".
    pub unsupported: Option<&'static str>,
}

pub struct RowGroup {
    pub rows: Range<u64>,
    pub bytes: Range<u64>,
    /// There is one for each leaf column.
    pub chunks: Vec<Chunk>,
}

pub struct Chunk {
    pub bytes: Range<u64>,
    pub bounds: Option<(Scalar, Scalar)>,
    pub nulls: Option<u64>,
    pub bloom_filter: Option<Range<u64>>,
    pub physical_type: Type,
}

impl Object {
    pub async fn footer(&self, size: u64) -> Result<Arc<Footer>> {
        let footer = self.cache().get_or_parse(self.key, self.read_footer(size)).await;
        if let Err(LakeError::Damaged { .. }) = footer {
            self.evict(size);
        }
        footer
    }

    async fn read_footer(&self, size: u64) -> Result<(Footer, usize)> {
        if size < TRAILER_BYTES as u64 {
            return Err(self.truncated());
        }
        let mut tail = self.read_bytes(size.saturating_sub(TAIL_BYTES)..size, None).await?;
        let needed = checksum::tail_length(size, &tail);
        if needed > tail.len() as u64 {
            tail = self.read_bytes(size - needed..size, None).await?;
        }
        let checksums = checksum::read(&self.url, size, &tail)?;
        let mut footer = Footer { checksums, start: size - needed, ..Footer::default() };
        if let Some(metadata) = decode(&tail) {
            footer.describe(&metadata, size);
        }
        let bytes = footer.columns.len() * (64 + footer.row_groups.len() * (size_of::<Chunk>() + 32));
        Ok((footer, bytes))
    }
}

fn decode(tail: &[u8]) -> Option<ParquetMetaData> {
    let (rest, trailer) = tail.split_last_chunk::<TRAILER_BYTES>()?;
    let length = u32::from_le_bytes(*trailer.first_chunk()?) as usize;
    ParquetMetaDataReader::decode_metadata(&rest[rest.len().checked_sub(length)?..]).ok()
}

impl Footer {
    fn describe(&mut self, metadata: &ParquetMetaData, size: u64) {
        let writer = metadata.file_metadata().created_by().unwrap_or_default();
        self.is_own = self.checksums.is_some() && writer.starts_with("coldfront ");
        let schema = metadata.file_metadata().schema_descr();
        for leaf in 0..schema.num_columns() {
            let root = schema.get_column_root(leaf).get_basic_info();
            self.columns.push((root.has_id().then(|| root.id()), root.name().to_owned()));
        }
        let mut first_row = 0u64;
        for group in metadata.row_groups() {
            let chunks: Vec<Chunk> = group.columns().iter().map(|chunk| Chunk::new(chunk, size)).collect();
            self.unsupported = self.unsupported.or_else(|| group.columns().iter().find_map(unsupported_feature));
            let indexes = group.columns().iter().filter_map(ColumnChunkMetaData::offset_index_offset);
            self.start = indexes.filter(|_| self.is_own).map(i64::unsigned_abs).fold(self.start, u64::min);
            let start = chunks.iter().map(|chunk| chunk.bytes.start).min().unwrap_or(0);
            let end = chunks.iter().map(|chunk| chunk.bytes.end).max().unwrap_or(0);
            let rows = first_row..first_row.saturating_add(group.num_rows().unsigned_abs());
            first_row = rows.end;
            self.row_groups.push(RowGroup { rows, bytes: start..end, chunks });
        }
    }

    /// Returns the position of the row group that contains a byte.
    pub fn row_group_at(&self, offset: u64) -> Option<usize> {
        let position = self.row_groups.partition_point(|group| group.bytes.end <= offset);
        self.row_groups.get(position)?.bytes.contains(&offset).then_some(position)
    }
}

impl Chunk {
    fn new(chunk: &ColumnChunkMetaData, size: u64) -> Self {
        let range = |start: i64, length: i64| {
            start.unsigned_abs().min(size)..start.unsigned_abs().saturating_add(length.unsigned_abs()).min(size)
        };
        let start = chunk.dictionary_page_offset().filter(|offset| *offset > 0).unwrap_or(chunk.data_page_offset());
        let is_decimal = chunk.column_descr().converted_type() == ConvertedType::DECIMAL;
        let bloom_filter = chunk.bloom_filter_offset().zip(chunk.bloom_filter_length()).filter(|_| !is_decimal);
        Self {
            bytes: range(start, chunk.compressed_size()),
            bounds: chunk.statistics().and_then(|statistics| bounds(statistics, is_decimal)),
            nulls: chunk.statistics().and_then(Statistics::null_count_opt),
            bloom_filter: bloom_filter.map(|(start, length)| range(start, length.into())),
            physical_type: chunk.column_type(),
        }
    }
}

fn unsupported_feature(chunk: &ColumnChunkMetaData) -> Option<&'static str> {
    let is_float = matches!(chunk.column_type(), Type::FLOAT | Type::DOUBLE);
    match chunk.compression() {
        Compression::LZ4 => Some("the codec LZ4"),
        Compression::LZO => Some("the codec LZO"),
        _ if !is_float && chunk.encodings().any(|used| used == Encoding::BYTE_STREAM_SPLIT) => {
            Some("the encoding BYTE_STREAM_SPLIT for a column that is not a float")
        }
        _ => None,
    }
}

fn bounds(statistics: &Statistics, is_decimal: bool) -> Option<(Scalar, Scalar)> {
    let scalar = |bytes: &[u8]| {
        Some(match statistics {
            Statistics::Int32(_) => Scalar::Integer(i32::from_ne_bytes(bytes.try_into().ok()?).into()),
            Statistics::Int64(_) => Scalar::Integer(i64::from_ne_bytes(bytes.try_into().ok()?).into()),
            _ if is_decimal => return None,
            Statistics::FixedLenByteArray(_) => Scalar::from_uuid(u128::from_be_bytes(bytes.try_into().ok()?)),
            // A prefix still bounds the values, because upper bounds are compared as prefixes.
            Statistics::ByteArray(_) => Scalar::Bytes(bytes[..bytes.len().min(32)].into()),
            _ => return None,
        })
    };
    scalar(statistics.min_bytes_opt()?).zip(scalar(statistics.max_bytes_opt()?))
}
