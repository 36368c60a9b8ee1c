//! Opens a data file, finds its pages and decodes whole row groups. All bytes come through the cache, which verifies them.

use std::collections::HashMap;
use std::fmt::Display;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};

use arrow_array::RecordBatch;
use arrow_schema::Schema;
use bytes::Bytes;
use coldfront_lake::parquet::direct;
use coldfront_lake::parquet::pages::{self, Pages};
use coldfront_lake::parquet::piece_sums::PIECE_BYTES;
use coldfront_lake::parquet::sizes::BatchSize;
use futures::future::try_join_all;
use iceberg::spec::DataFileFormat;
use parquet::arrow::arrow_reader::ParquetRecordBatchReader;
use parquet::arrow::parquet_to_arrow_schema;
use parquet::file::metadata::{ParquetMetaData, ParquetMetaDataReader};
use parquet::file::page_index::offset_index::PageLocation;

use super::plain::Conversion;
use super::schema::Field;
use super::values::{self, Cells};
use crate::cache::Key;
use crate::index::base::{self, Error, Result};
use crate::request::IsCanceled;
use crate::scan::DataFile;
use crate::storage::{Footer, Object, TableIo};

/// A row group is decoded in batches of at most this size.
const BATCH_ROWS: usize = 2048;
const BATCH_BYTES: u64 = 1 << 20;
/// For estimates, the usual size of a page that is not small, and the most that a page takes in an offset index.
const PAGE_BYTES: u64 = 256 << 10;
const LOCATION_BYTES: u64 = 20;
/// The memory that a row of a [window](super::windows) takes in addition to its value.
const WINDOW_ROW_BYTES: u64 = 16;
/// A thread that cannot be canceled reads at most this much at a time.
const IMMEDIATE_BYTES_MAX: u64 = 256 << 10;

pub(super) type Locations = Arc<Vec<PageLocation>>;

/// What is cached about a file in addition to its [`Footer`].
struct Structure {
    metadata: ParquetMetaData,
    /// The types that Arrow gives the columns, if the file is our own.
    own_schema: Option<Schema>,
    /// The leaf columns of each top-level field.
    leaves: HashMap<i32, Range<usize>>,
    /// The pages that were found by walking a chunk, by row group and leaf column.
    walked: Vec<Vec<OnceLock<Locations>>>,
    pages_key: Key,
}

pub struct OpenFile<'a> {
    pub(super) io: &'a TableIo,
    pub(super) file: &'a DataFile,
    pub(super) object: Object,
    /// The bytes that fetches have unpacked from pages that a rewrite would make small.
    pub large_page_bytes: AtomicU64,
    pub footer: Arc<Footer>,
    structure: Arc<Structure>,
    /// Whether fetches add all pages that they unpack to the cache, or only those that the following rows may need.
    pub(super) caches_pages: bool,
    /// The caller can wait for the store and for long reads.
    may_wait: bool,
}

/// What it takes to fetch rows of one row group.
pub struct FetchCost {
    /// The decoded size of a row.
    pub row_bytes: u64,
    /// For each field, the bytes that are read for all rows and for one.
    fields: Vec<(u64, u64)>,
}

impl FetchCost {
    /// Estimates how many more bytes are read if a row is added to some others.
    pub fn of_next_row(&self, others: u64) -> u64 {
        self.fields.iter().map(|(all, one)| all.saturating_sub(others * one).min(*one)).sum()
    }
}

/// Receives the columns of a batch, and the positions of its rows.
pub type Consumer<'a> = &'a mut dyn FnMut(&[Cells<'_>], Range<u64>) -> Result<()>;

pub(super) fn declined(file: &DataFile, cause: impl Display) -> Error {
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
        let tail = object.footer_bytes(file.size, footer).await?;
        let mut reader = ParquetMetaDataReader::new();
        let metadata = guarded(file, || reader.try_parse_sized(&tail, file.size).and_then(|()| reader.finish()))?;
        let schema = metadata.file_metadata().schema_descr();
        let own_schema = footer.is_own.then(|| parquet_to_arrow_schema(schema, None).ok()).flatten();
        let walked = vec![vec![OnceLock::new(); footer.columns.len()]; footer.row_groups.len()];
        let bytes = 2 * metadata.memory_size();
        Ok((Self { metadata, own_schema, leaves, walked, pages_key: footer.version.child("pages") }, bytes))
    }
}

impl<'a> OpenFile<'a> {
    pub async fn open(io: &'a TableIo, file: &'a DataFile) -> Result<Self> {
        if file.format != DataFileFormat::Parquet {
            return Err(declined(file, "it is not a Parquet file"));
        }
        let object = io.object(file.url.clone());
        let footer = object.footer_alone(file.size).await?;
        let load = Structure::load(file, &object, &footer);
        let structure = io.objects.cache.get_or_parse(object.structure_key(), load).await?;
        Ok(Self { io, file, object, large_page_bytes: 0.into(), footer, structure, caches_pages: true, may_wait: true })
    }

    /// Opens a file whose footer is cached, for a caller that cannot wait. Any slow read then fails with [`Error::Slow`].
    pub fn cached(io: &'a TableIo, file: &'a DataFile) -> Option<Self> {
        let (object, cache) = (io.object(file.url.clone()), &io.objects.cache);
        let (footer, structure) = (cache.parsed(object.key)?, cache.parsed(object.structure_key())?);
        Some(Self {
            io,
            file,
            object,
            large_page_bytes: 0.into(),
            footer,
            structure,
            caches_pages: true,
            may_wait: false,
        })
    }

    pub(super) async fn read_ranges(&self, ranges: &[Range<u64>]) -> Result<Vec<Bytes>> {
        if self.may_wait {
            return Ok(self.object.read_ranges(ranges, &self.footer).await?);
        }
        if ranges.iter().map(|range| range.end - range.start).sum::<u64>() > IMMEDIATE_BYTES_MAX {
            return Err(Error::Slow);
        }
        self.object.read_nearby_ranges(ranges, &self.footer).await?.ok_or(Error::Slow)
    }

    /// Loads blocks into the cache, unless the file is local.
    pub async fn prefetch(&self, blocks: Range<u64>) -> Result<()> {
        if self.object.is_local() { Ok(()) } else { Ok(self.object.prefetch(blocks).await?) }
    }

    pub fn group_of(&self, position: u64) -> usize {
        self.footer.row_groups.partition_point(|group| group.rows.end <= position)
    }

    pub fn leaves(&self, field: &Field) -> Range<usize> {
        let mut ids = std::iter::once(&field.iceberg.id).chain(field.former.iter().map(|(id, _)| id));
        ids.find_map(|id| self.structure.leaves.get(id)).cloned().unwrap_or_default()
    }

    pub(super) fn metadata(&self) -> &ParquetMetaData {
        &self.structure.metadata
    }

    fn only_leaf(&self, field: &Field) -> Option<usize> {
        Some(self.leaves(field)).filter(|leaves| leaves.len() == 1).map(|leaves| leaves.start)
    }

    /// Returns the key of the unpacked page, or of the decoded offset index, that is stored at this offset.
    pub(super) fn page_key(&self, offset: u64) -> Key {
        self.structure.pages_key.block(offset)
    }

    /// Returns where the offset index of a chunk is. Scans ignore it, so only our own is trusted.
    fn offset_index(&self, group: usize, leaf: usize) -> Option<Range<u64>> {
        let chunk = self.metadata().row_group(group).column(leaf);
        let start = u64::try_from(chunk.offset_index_offset().filter(|_| self.footer.is_own)?).ok()?;
        Some(start..start + u64::try_from(chunk.offset_index_length()?).ok()?).filter(|it| it.end <= self.file.size)
    }

    fn knows_pages(&self, group: usize, field: &Field) -> bool {
        let is_walked = |leaf: usize| self.structure.walked[group][leaf].get().is_some();
        self.only_leaf(field).is_some_and(|leaf| self.offset_index(group, leaf).is_some() || is_walked(leaf))
    }

    /// Returns the pages of a field that has one leaf, if they are in memory.
    pub(super) fn known_locations(&self, group: usize, field: &Field) -> Option<Locations> {
        let leaf = self.only_leaf(field)?;
        match self.offset_index(group, leaf) {
            Some(range) => self.io.objects.cache.parsed(self.page_key(range.start)),
            None => self.structure.walked[group][leaf].get().cloned(),
        }
    }

    /// Like [`Self::known_locations`], but also reads the offset indexes. Those of a large file take megabytes, so only
    /// those of these chunks are read.
    pub(super) async fn locations(&self, group: usize, fields: &[Field]) -> Result<Vec<Option<Locations>>> {
        let (cache, stored) = (&self.io.objects.cache, self.metadata().row_group(group));
        let mut all = Vec::from_iter(fields.iter().map(|field| self.known_locations(group, field)));
        let unread = (0..fields.len()).filter(|at| all[*at].is_none()).filter_map(|at| {
            let leaf = self.only_leaf(&fields[at])?;
            Some(((at, leaf), self.offset_index(group, leaf)?))
        });
        let (missing, ranges): (Vec<_>, Vec<_>) = unread.unzip();
        let indexes = if ranges.is_empty() { Vec::new() } else { self.read_ranges(&ranges).await? };
        for (((at, leaf), range), index) in missing.into_iter().zip(ranges).zip(indexes) {
            let pages = direct::page_locations(stored.column(leaf), stored.num_rows(), &index);
            let pages = pages.map_err(|cause| declined(self.file, cause))?;
            let bytes = size_of_val(&pages[..]);
            all[at] = Some(cache.add_parsed(self.page_key(range.start), pages, bytes));
        }
        Ok(all)
    }

    /// Returns how the direct reader gets a field, unless it is left to Arrow.
    pub(super) fn direct_column(&self, group: usize, field: &Field) -> Option<(direct::Column, Conversion)> {
        let leaf = self.only_leaf(field)?;
        self.footer.columns[leaf].0.filter(|id| field.conversions_from(*id).is_empty())?;
        let (root, chunk) = (
            self.metadata().file_metadata().schema_descr().get_column_root_idx(leaf),
            self.metadata().row_group(group).column(leaf),
        );
        let stored = self.structure.own_schema.as_ref()?.fields().get(root)?.data_type();
        direct::Column::of(chunk).zip(Conversion::between(stored, chunk.column_type(), field.kind()))
    }

    /// Whether any row of a field can be fetched from its own page, and is certain not to be declined.
    pub(super) fn has_single_rows(&self, field: &Field) -> bool {
        let Some((leaf, schema)) = self.only_leaf(field).zip(self.structure.own_schema.as_ref()) else { return false };
        let mut groups = 0..self.footer.row_groups.len();
        let root = self.metadata().file_metadata().schema_descr().get_column_root_idx(leaf);
        let converts = |stored: Schema| Cells::new(&RecordBatch::new_empty(Arc::new(stored)), field).is_some();
        groups.clone().all(|group| self.offset_index(group, leaf).is_some())
            && match field.kind().is_nested() {
                true => schema.project(&[root]).is_ok_and(converts),
                false => groups.all(|group| self.direct_column(group, field).is_some()),
            }
    }

    /// Returns the decoded size of some columns of a row group.
    fn expanded_bytes(&self, group: usize, fields: &[Field]) -> u64 {
        let chunks = fields.iter().flat_map(|field| &self.footer.row_groups[group].chunks[self.leaves(field)]);
        chunks.map(|chunk| chunk.expanded_bytes).fold(0, u64::saturating_add)
    }

    fn group_rows(&self, group: usize) -> u64 {
        let rows = &self.footer.row_groups[group].rows;
        rows.end - rows.start
    }

    /// Estimates the decoded size of the stored values of a row.
    pub fn row_bytes(&self, group: usize, fields: &[Field]) -> u64 {
        1 + self.expanded_bytes(group, fields) / self.group_rows(group).max(1)
    }

    /// Estimates the size of a fetched row, which has its own copy of the defaults of the columns that the file lacks.
    pub fn reply_bytes(&self, group: usize, fields: &[Field]) -> u64 {
        let lacking = fields.iter().filter(|field| self.leaves(field).is_empty());
        self.row_bytes(group, fields) + lacking.map(Field::default_bytes).sum::<u64>()
    }

    /// Returns how many rows Arrow may decode at a time.
    pub(super) fn batch_rows(&self, group: usize, fields: &[Field]) -> usize {
        let held_bytes = self.io.objects.cache.held_bytes();
        let size = BatchSize { rows_max: BATCH_ROWS, usual_bytes: BATCH_BYTES, held_bytes };
        size.rows(self.group_rows(group), self.expanded_bytes(group, fields))
    }

    /// Estimates how much of the cache the unpacked pages of a row group take, with the blocks of a remote file.
    pub fn memory_bytes(&self, group: usize, fields: &[Field]) -> u64 {
        let (stored, metadata) = (&self.footer.row_groups[group], self.metadata().row_group(group));
        let of_field = |field: &Field| match self.direct_column(group, field) {
            Some(_) => metadata.column(self.leaves(field).start).uncompressed_size().unsigned_abs(),
            None => {
                (self.row_bytes(group, std::slice::from_ref(field)) + WINDOW_ROW_BYTES)
                    * (stored.rows.end - stored.rows.start)
            }
        };
        let blocks = if self.object.is_local() { 0 } else { stored.bytes.end - stored.bytes.start };
        fields.iter().map(of_field).fold(blocks, u64::saturating_add)
    }

    pub fn fetch_cost(&self, group: usize, fields: &[Field]) -> FetchCost {
        let of_field = |field: &Field| {
            let chunks = self.footer.row_groups[group].chunks[self.leaves(field)].iter();
            let all: u64 = chunks.map(|chunk| chunk.bytes.end - chunk.bytes.start).sum();
            let index = self.only_leaf(field).and_then(|leaf| self.offset_index(group, leaf));
            let page_bytes = match index.filter(|_| self.footer.pieces.is_some()) {
                Some(index) => all / (1 + (index.end - index.start) / LOCATION_BYTES) + 2 * PIECE_BYTES,
                None => PAGE_BYTES,
            };
            (all, if self.knows_pages(group, field) { page_bytes } else { all })
        };
        FetchCost { row_bytes: self.reply_bytes(group, fields), fields: fields.iter().map(of_field).collect() }
    }

    async fn whole_chunks(&self, group: usize, field: &Field) -> Result<Pages<'_>> {
        let chunks = self.footer.row_groups[group].chunks[self.leaves(field)].iter();
        let reads = chunks.map(|chunk| self.object.read_shared(chunk.bytes.clone(), self.footer.checksums.as_ref()));
        self.walk(group, field, try_join_all(reads).await?)
    }

    /// Takes the chunk of each leaf of a field, and remembers its pages if the file has no offset index for them.
    pub(super) fn walk(&self, group: usize, field: &Field, bytes: Vec<Bytes>) -> Result<Pages<'_>> {
        let (chunks, metadata) = (&self.footer.row_groups[group].chunks, self.metadata());
        let (leaves, stored): (Vec<_>, _) = (self.leaves(field).zip(bytes).collect(), metadata.row_group(group));
        if let [(leaf, bytes)] = &leaves[..]
            && !self.knows_pages(group, field)
            && stored.column(*leaf).column_descr().max_rep_level() == 0
        {
            let walk =
                || pages::locate(stored.column(*leaf), chunks[*leaf].bytes.start, bytes.clone(), stored.num_rows());
            let pages = guarded(self.file, walk)?;
            self.structure.walked[group][*leaf].get_or_init(|| pages.into());
        }
        Ok(Pages { metadata, group, leaves })
    }

    /// Returns `None` for a column that the file lacks.
    pub(super) fn decoder(
        &self,
        pages: &Pages<'_>,
        rows: Option<&[usize]>,
        batch: usize,
    ) -> Result<Option<ParquetRecordBatchReader>> {
        (!pages.leaves.is_empty()).then(|| guarded(self.file, || pages.decode(rows, batch))).transpose()
    }

    pub(super) fn cells<'f>(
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

    pub fn read_group(
        &self,
        group: usize,
        fields: &[Field],
        is_canceled: IsCanceled<'_>,
        consume: Consumer<'_>,
    ) -> Result<()> {
        let reads = try_join_all(fields.iter().map(|field| self.whole_chunks(group, field)));
        let columns = base::wait(&self.io.objects, is_canceled, reads)?;
        let batch = self.batch_rows(group, fields);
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
