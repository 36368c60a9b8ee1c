//! Decodes whole row groups or single rows of a data file. All bytes come through the cache, which verifies them.

use std::collections::HashMap;
use std::fmt::Display;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use coldfront_core::index::seek::push_value;
use coldfront_lake::parquet::pages::{self, Pages};
use futures::future::try_join_all;
use iceberg::spec::DataFileFormat;
use parquet::arrow::arrow_reader::ParquetRecordBatchReader;
use parquet::file::metadata::{PageIndexPolicy, ParquetMetaData, ParquetMetaDataReader};
use parquet::file::page_index::offset_index::PageLocation;

use super::schema::Field;
use super::values::{self, Cells};
use crate::index::base::{self, Error, Result};
use crate::request::IsCanceled;
use crate::scan::DataFile;
use crate::storage::{Footer, Object, TableIo};

/// A row group is decoded in batches of at most this size.
const BATCH_ROWS: u64 = 2048;
const BATCH_BYTES: u64 = 1 << 20;
/// The usual size of a page, for estimates.
const PAGE_BYTES: u64 = 256 << 10;

/// What is cached about a file in addition to its [`Footer`].
struct Structure {
    metadata: ParquetMetaData,
    /// The leaf columns of each top-level field.
    leaves: HashMap<i32, Range<usize>>,
    /// The pages that were found by walking a chunk, by row group and leaf column.
    walked: Vec<Vec<OnceLock<Vec<PageLocation>>>>,
}

pub struct OpenFile<'a> {
    io: &'a TableIo,
    file: &'a DataFile,
    object: Object,
    pub footer: Arc<Footer>,
    structure: Arc<Structure>,
}

/// Receives the columns of a batch, and the positions of its rows.
pub type Consumer<'a> = &'a mut dyn FnMut(&[Cells<'_>], Range<u64>) -> Result<()>;

fn declined(file: &DataFile, cause: impl Display) -> Error {
    Error::Declined(format!("data file {} can only be scanned: {cause}", file.url))
}

/// Calls the Parquet library, which may panic on a damaged file without checksums. A scan will report the damage.
fn guarded<T, E: Display>(file: &DataFile, call: impl FnOnce() -> Result<T, E>) -> Result<T> {
    let outcome = catch_unwind(AssertUnwindSafe(call)).map_err(|_| declined(file, "it could not be decoded"))?;
    outcome.map_err(|cause| declined(file, cause))
}

impl Structure {
    async fn load(file: &DataFile, object: &Object, footer: &Footer) -> Result<(Self, usize)> {
        let mut leaves = HashMap::new();
        for (leaf, (id, _)) in footer.columns.iter().enumerate() {
            leaves.entry(id.ok_or_else(|| declined(file, "it lacks field IDs"))?).or_insert(leaf..leaf).end = leaf + 1;
        }
        if footer.row_groups.last().map(|group| group.rows.end) != Some(file.rows) {
            return Err(declined(file, "its footer is not understood, or does not match the manifest"));
        }
        let tail = object.read_bytes(footer.start..file.size, footer.checksums.as_ref()).await?;
        // Scans ignore the offset index, so only our own is trusted.
        let policy = if footer.is_own { PageIndexPolicy::Optional } else { PageIndexPolicy::Skip };
        let mut reader = ParquetMetaDataReader::new().with_offset_index_policy(policy);
        let metadata = guarded(file, || reader.try_parse_sized(&tail, file.size).and_then(|()| reader.finish()))?;
        let walked = vec![vec![OnceLock::new(); footer.columns.len()]; footer.row_groups.len()];
        let bytes = 2 * metadata.memory_size();
        Ok((Self { metadata, leaves, walked }, bytes))
    }
}

impl<'a> OpenFile<'a> {
    pub async fn open(io: &'a TableIo, file: &'a DataFile) -> Result<Self> {
        if file.format != DataFileFormat::Parquet {
            return Err(declined(file, "it is not a Parquet file"));
        }
        let object = io.object(file.url.clone());
        let footer = object.footer(file.size).await?;
        let load = Structure::load(file, &object, &footer);
        let structure = io.objects.cache.get_or_parse(object.structure_key(), load).await?;
        Ok(Self { io, file, object, footer, structure })
    }

    pub fn group_of(&self, position: u64) -> usize {
        self.footer.row_groups.partition_point(|group| group.rows.end <= position)
    }

    pub fn leaves(&self, field: &Field) -> Range<usize> {
        let mut ids = std::iter::once(&field.iceberg.id).chain(&field.former_ids);
        ids.find_map(|id| self.structure.leaves.get(id)).cloned().unwrap_or_default()
    }

    /// Returns the pages of a column with one leaf, if they are known.
    fn pages(&self, group: usize, field: &Field) -> Option<&Vec<PageLocation>> {
        let leaf = Some(self.leaves(field)).filter(|leaves| leaves.len() == 1)?.start;
        let stored = || Some(self.structure.metadata.offset_index()?.get(group)?.get(leaf)?.page_locations());
        stored().or_else(|| self.structure.walked[group][leaf].get())
    }

    /// Estimates the decoded size of a row.
    pub fn row_bytes(&self, group: usize, fields: &[Field]) -> u64 {
        let group = self.structure.metadata.row_group(group);
        let chunks = fields.iter().flat_map(|field| &group.columns()[self.leaves(field)]);
        let sizes =
            chunks.map(|chunk| chunk.uncompressed_size().max(chunk.unencoded_byte_array_data_bytes().unwrap_or(0)));
        1 + sizes.fold(0, i64::saturating_add).unsigned_abs() / group.num_rows().unsigned_abs().max(1)
    }

    /// Estimates how many bytes are read to fetch some rows.
    pub fn fetch_bytes(&self, group: usize, fields: &[Field], rows: usize) -> u64 {
        let of_field = |field: &Field| {
            let chunks = self.footer.row_groups[group].chunks[self.leaves(field)].iter();
            let all: u64 = chunks.map(|chunk| chunk.bytes.end - chunk.bytes.start).sum();
            if rows == 0 || self.pages(group, field).is_some() { all.min(rows as u64 * PAGE_BYTES) } else { all }
        };
        fields.iter().map(of_field).sum()
    }

    async fn read(&self, ranges: impl Iterator<Item = Range<u64>>) -> Result<Vec<Bytes>> {
        let reads = ranges.map(|range| self.object.read_page(range, self.footer.checksums.as_ref()));
        Ok(try_join_all(reads).await?)
    }

    async fn whole_chunks(&self, group: usize, field: &Field) -> Result<Pages<'_>> {
        let (chunks, metadata) = (&self.footer.row_groups[group].chunks, &self.structure.metadata);
        let bytes = self.read(self.leaves(field).map(|leaf| chunks[leaf].bytes.clone())).await?;
        let (leaves, stored): (Vec<_>, _) = (self.leaves(field).zip(bytes).collect(), metadata.row_group(group));
        if let [(leaf, bytes)] = &leaves[..]
            && self.pages(group, field).is_none()
            && stored.column(*leaf).column_descr().max_rep_level() == 0
        {
            let walk =
                || pages::locate(stored.column(*leaf), chunks[*leaf].bytes.start, bytes.clone(), stored.num_rows());
            let pages = guarded(self.file, walk)?;
            self.structure.walked[group][*leaf].get_or_init(|| pages);
        }
        Ok(Pages { metadata, group, leaves })
    }

    /// Reads the pages that have some rows of a group, and returns the positions of the rows within those pages.
    async fn pages_with(&self, group: usize, field: &Field, positions: &[u64]) -> Result<(Pages<'_>, Vec<usize>)> {
        let (stored, leaf) = (&self.footer.row_groups[group], self.leaves(field).start);
        let mut rows: Vec<usize> = positions.iter().map(|position| (position - stored.rows.start) as usize).collect();
        let Some(pages) = self.pages(group, field) else { return Ok((self.whole_chunks(group, field).await?, rows)) };
        let dictionary = stored.chunks[leaf].bytes.start..pages[0].offset as u64;
        let mut ranges = Vec::from_iter(Some(dictionary).filter(|range| !range.is_empty()));
        let (mut next, mut skipped) = (0, 0);
        for row in &mut rows {
            let index = pages.partition_point(|page| page.first_row_index as usize <= *row) - 1;
            if index >= next {
                let PageLocation { offset, compressed_page_size, first_row_index } = pages[index];
                (skipped, next) = (skipped + first_row_index - pages[next].first_row_index, index + 1);
                let start = ranges.pop_if(|last| last.end == offset as u64).map_or(offset as u64, |last| last.start);
                ranges.push(start..offset as u64 + compressed_page_size as u64);
            }
            *row -= skipped as usize;
        }
        let bytes = match &self.read(ranges.into_iter()).await?[..] {
            [only] => only.clone(),
            parts => parts.concat().into(),
        };
        Ok((Pages { metadata: &self.structure.metadata, group, leaves: vec![(leaf, bytes)] }, rows))
    }

    /// Returns `None` for a column that the file lacks.
    fn decoder(
        &self,
        pages: &Pages<'_>,
        rows: Option<&[usize]>,
        batch: usize,
    ) -> Result<Option<ParquetRecordBatchReader>> {
        (!pages.leaves.is_empty()).then(|| guarded(self.file, || pages.decode(rows, batch))).transpose()
    }

    fn cells<'f>(
        &self,
        decoder: &mut Option<ParquetRecordBatchReader>,
        field: &'f Field,
        rows: usize,
    ) -> Result<Cells<'f>> {
        let cells = match decoder {
            Some(decoder) => guarded(self.file, || decoder.next().transpose())?
                .filter(|batch| (batch.num_rows(), batch.num_columns()) == (rows, 1))
                .and_then(|batch| Cells::new(&batch, field)),
            None => {
                let partition = self.file.constants.iter().find(|(id, _)| *id == field.iceberg.id);
                match partition.map_or(&field.default, |(_, value)| value) {
                    Some(value) => values::of_scalar(value, field.kind()).map(Some).map(Cells::Constant),
                    None => Some(Cells::Constant(None)),
                }
            }
        };
        cells.ok_or_else(|| declined(self.file, format!("column \"{}\" is stored in another form", field.iceberg.name)))
    }

    /// Returns the rows at some ascending positions within one row group. All its requests are sent at once.
    pub async fn fetch(&self, group: usize, fields: &[Field], positions: &[u64]) -> Result<Vec<Vec<u8>>> {
        self.read_pages(group, fields, positions).await?.decode()
    }

    /// The first half of [`Self::fetch`], for a caller that decodes on several threads.
    pub async fn read_pages<'s>(
        &'s self,
        group: usize,
        fields: &'s [Field],
        positions: &[u64],
    ) -> Result<ReadPages<'s>> {
        let columns = try_join_all(fields.iter().map(|field| self.pages_with(group, field, positions))).await?;
        Ok(ReadPages { file: self, fields, columns, rows: positions.len() })
    }

    pub fn read_group(
        &self,
        group: usize,
        fields: &[Field],
        is_canceled: IsCanceled<'_>,
        consume: Consumer<'_>,
    ) -> Result<()> {
        let reads = try_join_all(fields.iter().map(|field| self.whole_chunks(group, field)));
        let columns = base::wait(&self.io.objects, is_canceled, reads)?;
        let batch = (BATCH_BYTES / self.row_bytes(group, fields)).clamp(1, BATCH_ROWS) as usize;
        let mut decoders = columns.iter().map(|pages| self.decoder(pages, None, batch)).collect::<Result<Vec<_>>>()?;
        let rows = &self.footer.row_groups[group].rows;
        for start in rows.clone().step_by(batch) {
            base::check(is_canceled)?;
            let count = batch.min((rows.end - start) as usize);
            let cells = decoders.iter_mut().zip(fields).map(|(decoder, field)| self.cells(decoder, field, count));
            consume(&cells.collect::<Result<Vec<_>>>()?, start..start + count as u64)?;
        }
        Ok(())
    }
}

/// The pages that have some rows of one row group.
pub struct ReadPages<'a> {
    file: &'a OpenFile<'a>,
    fields: &'a [Field],
    /// The pages of each field, and the positions of the rows within them.
    columns: Vec<(Pages<'a>, Vec<usize>)>,
    rows: usize,
}

impl ReadPages<'_> {
    pub fn bytes(&self) -> usize {
        self.columns.iter().flat_map(|(pages, _)| &pages.leaves).map(|(_, bytes)| bytes.len()).sum()
    }

    pub fn decode(&self) -> Result<Vec<Vec<u8>>> {
        let (mut rows, mut scratch) = (vec![Vec::new(); self.rows], Vec::new());
        for ((pages, wanted), field) in self.columns.iter().zip(self.fields) {
            let decode =
                |selected, count| self.file.cells(&mut self.file.decoder(pages, selected, count)?, field, count);
            let (cells, places) = match decode(Some(wanted), wanted.len()) {
                Ok(cells) => (cells, Vec::from_iter(0..wanted.len())),
                // The Parquet library cannot skip values in the delta encoding of some writers.
                Err(_) => (decode(None, wanted[wanted.len() - 1] + 1)?, wanted.clone()),
            };
            rows.iter_mut().zip(places).for_each(|(row, at)| push_value(row, cells.get(at, &mut scratch)));
        }
        Ok(rows)
    }
}
