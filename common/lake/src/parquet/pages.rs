//! Finds the pages of a column chunk, and decodes rows from some of them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use parquet::arrow::arrow_reader::{ParquetRecordBatchReader, RowGroups, RowSelection};
use parquet::arrow::{ProjectionMask, parquet_to_arrow_field_levels};
use parquet::column::page::{PageIterator, PageReader};
use parquet::errors::{ParquetError, Result};
use parquet::file::metadata::{ColumnChunkMetaData, ParquetMetaData, RowGroupMetaData};
use parquet::file::page_index::offset_index::PageLocation;
use parquet::file::reader::{ChunkReader, Length};
use parquet::file::serialized_reader::SerializedPageReader;

/// Records where the last page header was read, which the Parquet library does not tell.
struct Tracked {
    bytes: Bytes,
    header: AtomicU64,
}

impl Length for Tracked {
    fn len(&self) -> u64 {
        self.bytes.len() as u64
    }
}

impl ChunkReader for Tracked {
    type T = <Bytes as ChunkReader>::T;

    fn get_read(&self, start: u64) -> Result<Self::T> {
        self.header.store(start, Relaxed);
        self.bytes.get_read(start)
    }

    fn get_bytes(&self, start: u64, length: usize) -> Result<Bytes> {
        self.bytes.get_bytes(start, length)
    }
}

fn page_reader<R: ChunkReader>(chunk: &ColumnChunkMetaData, pages: Arc<R>) -> Result<SerializedPageReader<R>> {
    let moved = ColumnChunkMetaData::builder(chunk.column_descr_ptr())
        .set_compression(chunk.compression())
        .set_total_compressed_size(pages.len() as i64);
    SerializedPageReader::new(pages, &moved.build()?, 0, None)
}

/// Derives the offset index of a chunk that begins at `start` from its page headers. The column must not be repeated,
/// because the headers count values and not rows.
pub fn locate(chunk: &ColumnChunkMetaData, start: u64, bytes: Bytes, rows: i64) -> Result<Vec<PageLocation>> {
    let source = Arc::new(Tracked { bytes, header: AtomicU64::new(0) });
    let (mut reader, mut pages, mut first_row_index) = (page_reader(chunk, source.clone())?, Vec::new(), 0);
    while let Some(page) = reader.peek_next_page()? {
        if let Some(values) = page.num_levels.filter(|_| !page.is_dict) {
            let offset = (start + source.header.load(Relaxed)) as i64;
            pages.push(PageLocation { offset, compressed_page_size: 0, first_row_index });
            first_row_index += values as i64;
        }
        reader.skip_next_page()?;
    }
    if first_row_index != rows {
        return Err(ParquetError::General(format!("a column chunk has {first_row_index} rows instead of {rows}")));
    }
    let mut end = (start + source.len()) as i64;
    for page in pages.iter_mut().rev() {
        (page.compressed_page_size, end) = (i32::try_from(end - page.offset)?, page.offset);
    }
    Ok(pages)
}

/// Some pages of one top-level column in one row group.
pub struct Pages<'a> {
    pub metadata: &'a ParquetMetaData,
    pub group: usize,
    /// The position of each leaf column, with its dictionary and its data pages. All leaves have the same rows.
    pub leaves: Vec<(usize, Bytes)>,
}

impl Pages<'_> {
    /// Decodes all rows, or those at some ascending positions within these pages.
    pub fn decode(&self, rows: Option<&[usize]>, batch_rows: usize) -> Result<ParquetRecordBatchReader> {
        let schema = self.metadata.file_metadata().schema_descr();
        let mask = ProjectionMask::leaves(schema, self.leaves.iter().map(|(leaf, _)| *leaf));
        let selection = rows.map(|rows| {
            let end = rows.last().map_or(0, |last| last + 1);
            RowSelection::from_consecutive_ranges(rows.iter().map(|row| *row..row + 1), end)
        });
        let levels = parquet_to_arrow_field_levels(schema, mask, None)?;
        ParquetRecordBatchReader::try_new_with_row_groups(&levels, self, batch_rows, selection)
    }
}

impl RowGroups for Pages<'_> {
    fn num_rows(&self) -> usize {
        self.metadata.row_group(self.group).num_rows() as usize
    }

    fn column_chunks(&self, leaf: usize) -> Result<Box<dyn PageIterator>> {
        let bytes = self.leaves.iter().find(|(own, _)| *own == leaf).map(|(_, bytes)| bytes.clone());
        let reader =
            page_reader(self.metadata.row_group(self.group).column(leaf), Arc::new(bytes.unwrap_or_default()))?;
        Ok(Box::new(OneChunk(Some(Box::new(reader)))))
    }

    fn row_groups(&self) -> Box<dyn Iterator<Item = &RowGroupMetaData> + '_> {
        Box::new(std::iter::once(self.metadata.row_group(self.group)))
    }

    fn metadata(&self) -> &ParquetMetaData {
        self.metadata
    }
}

struct OneChunk(Option<Box<dyn PageReader>>);

impl Iterator for OneChunk {
    type Item = Result<Box<dyn PageReader>>;

    fn next(&mut self) -> Option<Self::Item> {
        self.0.take().map(Ok)
    }
}

impl PageIterator for OneChunk {}
