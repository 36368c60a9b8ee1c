//! Reads a Parquet file from the store, and verifies all bytes that it returns if the file has checksums.
//! A small file is fetched in one request. Of a large file, only the blocks that are needed are fetched.

use std::io::Cursor;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use parquet::arrow::arrow_reader::{ArrowReaderMetadata, ArrowReaderOptions};
use parquet::arrow::async_reader::{AsyncFileReader, ParquetRecordBatchStreamBuilder};
use parquet::bloom_filter::Sbbf;
use parquet::errors::{ParquetError, Result as ParquetResult};
use parquet::file::metadata::{ColumnChunkMetaData, ParquetMetaData, ParquetMetaDataReader};
use parquet::file::reader::{ChunkReader, Length};

use super::checksum::{self, BLOCK_BYTES, Checksums};
use super::direct::thrift;
use crate::error::{InParquet, LakeError, Result};
use crate::io::ObjectIo;

/// Files up to this size are fetched in one request.
const WHOLE_MAX_BYTES: u64 = 8 * 1024 * 1024;
/// A tail of this length usually includes the footer.
const TAIL_BYTES: u64 = 256 * 1024;

/// A Parquet file whose footer has been read.
#[derive(Clone)]
pub struct Source {
    io: Arc<dyn ObjectIo>,
    pub url: String,
    size: u64,
    /// The verified content of a small file.
    whole: Option<Bytes>,
    checksums: Option<Arc<Checksums>>,
    pub footer: ArrowReaderMetadata,
}

impl Source {
    /// Opens a file in order to read its rows.
    pub async fn open(io: &Arc<dyn ObjectIo>, url: &str, size: u64) -> Result<Self> {
        if size > WHOLE_MAX_BYTES {
            return Self::open_footer(io, url, size).await;
        }
        Self::open_whole(io, url).await
    }

    /// Opens a file by fetching all of it.
    pub async fn open_whole(io: &Arc<dyn ObjectIo>, url: &str) -> Result<Self> {
        let file = io.get(url).await?;
        checksum::verify_file(url, &file)?;
        let (size, footer) = (file.len() as u64, parse_footer(url, &file)?);
        Ok(Self { io: Arc::clone(io), url: url.to_owned(), size, whole: Some(file), checksums: None, footer })
    }

    /// Opens a file by fetching only its tail.
    pub async fn open_footer(io: &Arc<dyn ObjectIo>, url: &str, size: u64) -> Result<Self> {
        let mut tail = io.get_range(url, size.saturating_sub(TAIL_BYTES)..size).await?;
        let needed = checksum::tail_length(size, &tail);
        if needed > tail.len() as u64 {
            tail = io.get_range(url, size - needed..size).await?;
        }
        let checksums = checksum::read(url, size, &tail)?.map(Arc::new);
        Ok(Self {
            io: Arc::clone(io),
            url: url.to_owned(),
            size,
            whole: None,
            checksums,
            footer: parse_footer(url, &tail)?,
        })
    }

    pub fn metadata(&self) -> &Arc<ParquetMetaData> {
        self.footer.metadata()
    }

    pub fn into_batches(self) -> ParquetRecordBatchStreamBuilder<Self> {
        let footer = self.footer.clone();
        ParquetRecordBatchStreamBuilder::new_with_metadata(self, footer)
    }

    /// Fetches what is needed to copy a row group: its column chunks and their Bloom filters.
    pub async fn row_group(&self, index: usize) -> Result<(Extent, Vec<Option<Sbbf>>)> {
        let columns = self.metadata().row_group(index).columns();
        let chunks =
            span(columns.iter().map(|column| column.byte_range()).map(|(start, length)| start..start + length));
        let filters = span(columns.iter().filter_map(bloom_filter_range));
        let (chunks, filters) = futures::future::try_join(self.fetch(chunks), self.fetch(filters)).await?;
        let filters = columns.iter().map(|column| match bloom_filter_range(column) {
            Some(_) => Sbbf::read_from_column_chunk(column, &filters),
            None => Ok(None),
        });
        let what = format!("could not read a Bloom filter of {}", self.url);
        Ok((chunks, filters.collect::<ParquetResult<_>>().in_parquet(&what)?))
    }

    /// Reads and verifies all of a file that [`Self::open_footer`] has opened. Returns false if it has no checksums.
    pub async fn verify_blocks(&self) -> Result<bool> {
        if self.checksums.is_none() {
            return Ok(false);
        }
        for start in (0..self.size).step_by(WHOLE_MAX_BYTES as usize) {
            self.fetch(start..self.size.min(start + WHOLE_MAX_BYTES)).await?;
        }
        Ok(true)
    }

    /// Returns an extent that includes `range`.
    async fn fetch(&self, range: Range<u64>) -> Result<Extent> {
        if range.end > self.size {
            return Err(LakeError::damaged(&self.url, "it is shorter than its footer says"));
        }
        match (&self.whole, &self.checksums) {
            (Some(whole), _) => Ok(Extent { start: 0, bytes: whole.clone() }),
            _ if range.is_empty() => Ok(Extent { start: range.start, bytes: Bytes::new() }),
            (None, None) => Ok(Extent { start: range.start, bytes: self.io.get_range(&self.url, range).await? }),
            (None, Some(checksums)) => {
                let first = range.start / BLOCK_BYTES;
                let (start, end) = (first * BLOCK_BYTES, range.end.next_multiple_of(BLOCK_BYTES).min(self.size));
                let bytes = self.io.get_range(&self.url, start..end).await?;
                checksums.verify_blocks(&self.url, first, &bytes)?;
                Ok(Extent { start, bytes })
            }
        }
    }
}

fn parse_footer(url: &str, tail: &Bytes) -> Result<ArrowReaderMetadata> {
    let parse = |tail: &Bytes| ParquetMetaDataReader::new().parse_and_finish(tail);
    let metadata = parse(tail)
        .or_else(|error| thrift::without_foreign_fields(tail).and_then(|it| parse(&it.into()).ok()).ok_or(error))
        .and_then(without_zero_offsets)
        .map_err(|error| LakeError::damaged(url, error))?;
    // An embedded Arrow schema describes the writer's in-memory types, not those of the table.
    let options = ArrowReaderOptions::new().with_skip_arrow_metadata(true);
    ArrowReaderMetadata::try_new(Arc::new(metadata), options).in_parquet(&format!("could not read the schema of {url}"))
}

/// Some writers give a chunk without a dictionary the offset 0, at which Arrow's reader would look for its pages.
fn without_zero_offsets(metadata: ParquetMetaData) -> ParquetResult<ParquetMetaData> {
    let mut builder = metadata.into_builder();
    let mut groups = builder.take_row_groups();
    for chunk in groups.iter_mut().flat_map(|group| group.columns_mut()) {
        if chunk.dictionary_page_offset() == Some(0) {
            *chunk = chunk.clone().into_builder().set_dictionary_page_offset(None).build()?;
        }
    }
    Ok(builder.set_row_groups(groups).build())
}

fn bloom_filter_range(column: &ColumnChunkMetaData) -> Option<Range<u64>> {
    let start = column.bloom_filter_offset()?.unsigned_abs();
    Some(start..start + u64::from(column.bloom_filter_length()?.unsigned_abs()))
}

fn span(ranges: impl Iterator<Item = Range<u64>>) -> Range<u64> {
    ranges.reduce(|a, b| a.start.min(b.start)..a.end.max(b.end)).unwrap_or_default()
}

impl AsyncFileReader for Source {
    fn get_bytes(&mut self, range: Range<u64>) -> BoxFuture<'_, ParquetResult<Bytes>> {
        async move { Ok(self.get_byte_ranges(vec![range]).await?.pop().unwrap_or_default()) }.boxed()
    }

    /// The ranges belong to one row group, and are fetched in one request.
    fn get_byte_ranges(&mut self, ranges: Vec<Range<u64>>) -> BoxFuture<'_, ParquetResult<Vec<Bytes>>> {
        let all = span(ranges.iter().cloned());
        async move {
            let extent = self.fetch(all).await.map_err(|error| ParquetError::External(Box::new(error)))?;
            ranges.iter().map(|range| extent.get_bytes(range.start, (range.end - range.start) as usize)).collect()
        }
        .boxed()
    }

    fn get_metadata<'a>(
        &'a mut self,
        _: Option<&'a ArrowReaderOptions>,
    ) -> BoxFuture<'a, ParquetResult<Arc<ParquetMetaData>>> {
        futures::future::ok(Arc::clone(self.metadata())).boxed()
    }
}

/// A contiguous part of a file, addressed by offsets in the file.
pub struct Extent {
    pub start: u64,
    pub bytes: Bytes,
}

impl Length for Extent {
    fn len(&self) -> u64 {
        self.start + self.bytes.len() as u64
    }
}

impl ChunkReader for Extent {
    type T = Cursor<Bytes>;

    fn get_read(&self, start: u64) -> ParquetResult<Self::T> {
        self.get_bytes(start, self.len().saturating_sub(start) as usize).map(Cursor::new)
    }

    fn get_bytes(&self, start: u64, length: usize) -> ParquetResult<Bytes> {
        let offset = start.checked_sub(self.start);
        self.bytes
            .get_bytes(offset.ok_or_else(|| ParquetError::EOF(format!("offset {start} was not fetched")))?, length)
    }
}
