//! Rewrites the files of one bin. Nothing of it is part of the table before its commit.

use std::collections::HashSet;
use std::sync::Arc;

use arrow_array::RecordBatch;
use arrow_row::{RowConverter, SortField};
use arrow_schema::{Schema as ArrowSchema, SchemaRef, SortOptions};
use arrow_select::concat::concat_batches;
use arrow_select::take::take_record_batch;
use coldfront_lake::deletes::equality::Equality;
use coldfront_lake::deletes::positions::{self, Positions};
use coldfront_lake::parquet::source::Source;
use coldfront_lake::parquet::writer::{FileWriter, Format, Written, zstd};
use coldfront_lake::read::Reader;
use coldfront_lake::{
    InArrow, InParquet, LakeError, commit::writable, io, parquet::adapt, parquet::data_file, parquet::recode,
};
use futures::{StreamExt, TryStreamExt};
use iceberg::spec::{DataFile, TableMetadata, Transform};
use parquet::arrow::ArrowSchemaConverter;
use parquet::basic::{Compression, ConvertedType, LogicalType, Type as Physical};
use parquet::file::metadata::{ColumnChunkMetaData, RowGroupMetaData};
use parquet::schema::types::{ColumnDescriptor, SchemaDescriptor};

use super::plan::{Bin, Input};
use super::rows;
use crate::error::{Error, Result};
use crate::failpoint;
use crate::policy::Policy;

/// Files opened ahead of the one that is read.
const OPENED_AHEAD: usize = 8;
/// A row group is copied as it is when it has this many rows or bytes; smaller ones are merged into proper ones.
const COPY_MIN_ROWS: i64 = 8192;
const COPY_MIN_BYTES: i64 = 1024 * 1024;
/// Decoded rows that are sorted at once, in bytes.
const SORTED_MEMORY_MAX: usize = 256 * 1024 * 1024;
/// An output ends when it exceeds the target by this factor, so that a bin makes one file.
const OVERSHOOT: u64 = 2;

/// What became of a bin.
pub struct Rewritten {
    pub files: Vec<DataFile>,
    pub rows: u64,
    pub copied_row_groups: u64,
}

enum Failure {
    /// The files have different schemas.
    Differs,
    Error(Error),
}

impl From<LakeError> for Failure {
    fn from(error: LakeError) -> Self {
        Self::Error(error.into())
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Error(error)
    }
}

pub struct Rewriter<'a> {
    pub reader: &'a Reader,
    pub metadata: &'a TableMetadata,
    pub policy: &'a Policy,
}

impl Rewriter<'_> {
    pub async fn rewrite(&self, bin: &Bin) -> Result<Rewritten> {
        let deletes = Deletes::read(self.reader, self.metadata, bin).await?;
        // Files with one schema keep it, also if it is an older one of the table. Others are brought to the current one.
        match self.attempt(bin, &deletes, None).await {
            Err(Failure::Differs) => {
                let current = adapt::arrow_schema(self.metadata.current_schema())?;
                match self.attempt(bin, &deletes, Some(current)).await {
                    Ok(rewritten) => Ok(rewritten),
                    Err(Failure::Error(error)) => Err(error),
                    Err(Failure::Differs) => {
                        Err(Error::Refused("the files of a partition have no common schema".into()))
                    }
                }
            }
            Ok(rewritten) => Ok(rewritten),
            Err(Failure::Error(error)) => Err(error),
        }
    }

    async fn attempt(&self, bin: &Bin, deletes: &Deletes, current: Option<SchemaRef>) -> Result<Rewritten, Failure> {
        let mut sink = Sink { rewriter: self, bin, output: None, done: Vec::new(), copied: 0 };
        match self.feed(bin, deletes, current, &mut sink).await {
            Ok(()) => Ok(sink.finish().await?),
            Err(failure) => {
                sink.abort().await;
                Err(failure)
            }
        }
    }

    async fn feed(
        &self,
        bin: &Bin,
        deletes: &Deletes,
        current: Option<SchemaRef>,
        sink: &mut Sink<'_>,
    ) -> Result<(), Failure> {
        let files: Vec<_> = bin.inputs.iter().map(|input| Arc::clone(&input.file)).collect();
        let io = self.reader.io();
        let mut opened = futures::stream::iter(files)
            .map(move |file| {
                let io = Arc::clone(io);
                // A task of its own, so that files arrive while others are written.
                let opens = tokio::spawn(async move { file.open(&io).await });
                async move { opens.await.map_err(LakeError::Task)? }
            })
            .buffered(OPENED_AHEAD)
            .enumerate();
        let (mut format, mut to_sort, mut to_sort_bytes): (Option<Format>, Vec<RecordBatch>, usize) =
            (None, Vec::new(), 0);
        while let Some((at, opened)) = opened.next().await {
            let (input, opened) = (&bin.inputs[at], opened?);
            self.check(&opened)?;
            if current.is_some() || !input.deletes.equality.is_empty() {
                self.check_partition(&opened, bin)?;
            }
            let format = match &format {
                Some(format) => format,
                None => format.insert(self.format(&opened, current.as_ref())?),
            };
            if current.is_none() && !is_same(format, &opened) {
                return Err(Failure::Differs);
            }
            failpoint::reach(failpoint::REWRITING).await;
            let copies = current.is_none() && input.deletes.is_empty() && self.policy.sort_by.is_empty();
            if copies {
                sink.copy_or_merge(format, &opened, deletes, input).await?;
                continue;
            }
            let what = opened.url.clone();
            let positions = deletes.positions.get(&input.file.path).cloned().unwrap_or_default();
            let mut batches = rows::stream(opened, None, positions, deletes.equality_for(input), input.file.sequence)?;
            while let Some(batch) = batches.try_next().await? {
                let batch = match &current {
                    Some(schema) => adapt::batch(&batch, schema, &what)?,
                    None => batch,
                };
                match self.policy.sort_by.is_empty() {
                    true => sink.write(format, &batch).await?,
                    false => {
                        to_sort_bytes += batch.get_array_memory_size();
                        to_sort.push(batch);
                        // A file that is larger than what is sorted at once becomes several runs.
                        if to_sort_bytes > SORTED_MEMORY_MAX {
                            let sorted = self.sorted(format, std::mem::take(&mut to_sort))?;
                            sink.write(format, &sorted).await?;
                            to_sort_bytes = 0;
                        }
                    }
                }
            }
        }
        if let (Some(format), false) = (&format, to_sort.is_empty()) {
            let sorted = self.sorted(format, to_sort)?;
            sink.write(format, &sorted).await?;
        }
        Ok(())
    }

    /// What would be misread without its field ids or its partition is refused by name.
    fn check(&self, opened: &Source) -> Result<()> {
        let schema = opened.metadata().file_metadata().schema_descr();
        let fields = schema.root_schema().get_fields();
        if let Some(field) = fields.iter().find(|field| !field.get_basic_info().has_id()) {
            return Err(Error::Refused(format!(
                "column \"{}\" of {} has no field id, as in files that were added by a name mapping: \
                 compact with the engine that wrote it",
                field.name(),
                opened.url
            )));
        }
        Ok(())
    }

    /// Spec, "Column Projection": a column that is missing may have its value in the partition; writing NULLs would lose it.
    fn check_partition(&self, opened: &Source, bin: &Bin) -> Result<()> {
        let Some(spec) = self.metadata.partition_spec_by_id(bin.partition.spec_id) else { return Ok(()) };
        let present = opened.footer.schema();
        let identity = spec.fields().iter().filter(|field| field.transform == Transform::Identity);
        for field in identity {
            if !present.fields().iter().any(|column| adapt::field_id(column) == Some(field.source_id)) {
                return Err(Error::Refused(format!(
                    "{} has its partition column \"{}\" in the metadata only, which is not supported: \
                     compact with the engine that wrote it",
                    opened.url, field.name
                )));
            }
        }
        Ok(())
    }

    fn format(&self, first: &Source, current: Option<&SchemaRef>) -> Result<Format, Failure> {
        let file = first.metadata().file_metadata();
        // The readers of a table that another engine writes may not support delta encoding.
        let is_ours =
            ["coldfront", "DuckDB"].iter().any(|name| file.created_by().is_some_and(|by| by.starts_with(name)));
        let with_schema = |arrow| Format::new(self.metadata, arrow, codec(first), is_ours);
        if let Some(arrow) = current {
            return Ok(with_schema(Arc::clone(arrow)));
        }
        let arrow: ArrowSchema = first.footer.schema().as_ref().clone();
        let arrow = Arc::new(arrow.with_metadata(Default::default()));
        let ours = ArrowSchemaConverter::new().convert(&arrow).in_parquet("a schema has no Parquet form")?;
        let mut columns = file.schema_descr().columns().iter().zip(ours.columns());
        if !columns.all(|(column, ours)| is_writable(column, ours)) {
            return Err(Failure::Differs);
        }
        // Their writer found that a dictionary is of no use there, if it had values to judge by.
        let has_values = |chunk: &ColumnChunkMetaData| {
            let nulls = chunk.statistics().and_then(|statistics| statistics.null_count_opt());
            nulls.is_some_and(|nulls| nulls < chunk.num_values().unsigned_abs())
        };
        let chunks = first.metadata().row_groups().first().map(RowGroupMetaData::columns).unwrap_or_default();
        let is_without = |leaf: &usize| recode::is_plain_numbers(&chunks[*leaf]) && has_values(&chunks[*leaf]);
        let mut format = with_schema(arrow);
        format.parquet = Some(file.schema_descr().clone());
        format.without_dictionary = (0..chunks.len()).filter(is_without).collect();
        Ok(format)
    }

    fn sorted(&self, format: &Format, batches: Vec<RecordBatch>) -> Result<RecordBatch> {
        let what = "cannot sort rows";
        let all = concat_batches(&format.arrow, &batches).in_arrow(what)?;
        drop(batches);
        let mut columns = Vec::new();
        for name in &self.policy.sort_by {
            let id = self.metadata.current_schema().field_id_by_name(name);
            // Files from before the column was added have none of its values, which is no order to bring them into.
            columns.extend(id.and_then(|id| adapt::column(&all, id)).map(|(column, _)| column));
        }
        if columns.is_empty() {
            return Ok(all);
        }
        let order = SortOptions { descending: false, nulls_first: true };
        let fields = columns.iter().map(|c| SortField::new_with_options(c.data_type().clone(), order)).collect();
        let converter = RowConverter::new(fields).in_arrow(what)?;
        let keys = columns.into_iter().cloned().collect::<Vec<_>>();
        let keys = converter.convert_columns(&keys).in_arrow(what)?;
        let mut by_key: Vec<u32> = (0..all.num_rows() as u32).collect();
        by_key.sort_by(|a, b| keys.row(*a as usize).cmp(&keys.row(*b as usize)));
        Ok(take_record_batch(&all, &arrow_array::UInt32Array::from(by_key)).in_arrow(what)?)
    }
}

/// Returns the codec of a file, if it is one that ColdFront writes.
fn codec(file: &Source) -> Compression {
    match file
        .metadata()
        .row_groups()
        .first()
        .and_then(|group| group.columns().first())
        .map(ColumnChunkMetaData::compression)
    {
        Some(codec @ (Compression::SNAPPY | Compression::UNCOMPRESSED | Compression::GZIP(_))) => codec,
        Some(Compression::LZ4_RAW | Compression::LZ4) => Compression::LZ4_RAW,
        _ => zstd(),
    }
}

fn is_same(format: &Format, opened: &Source) -> bool {
    let fields = |descriptor: &SchemaDescriptor| descriptor.root_schema().get_fields().to_vec();
    (format.parquet.as_ref())
        .is_some_and(|parquet| fields(parquet) == fields(opened.metadata().file_metadata().schema_descr()))
}

/// Types that are read and written as they are. Values of a fixed length get the length that the Parquet writer gives
/// them, whatever the file's schema says: DuckDB's decimals take 16 bytes, the writer's as few as their digits need.
fn is_writable(column: &ColumnDescriptor, ours: &ColumnDescriptor) -> bool {
    let is_decimal = matches!(column.logical_type_ref(), Some(LogicalType::Decimal { .. }))
        || column.converted_type() == ConvertedType::DECIMAL;
    match column.physical_type() {
        Physical::INT96 => false,
        Physical::BYTE_ARRAY => !is_decimal,
        Physical::FIXED_LEN_BYTE_ARRAY => column.type_length() == ours.type_length(),
        _ => true,
    }
}

/// The deletes of a bin, read.
struct Deletes {
    positions: Positions,
    equality: Arc<Equality>,
    none: Arc<Equality>,
}

impl Deletes {
    async fn read(reader: &Reader, metadata: &TableMetadata, bin: &Bin) -> Result<Self> {
        let (mut positions, mut equality, mut seen) = (Vec::new(), Vec::new(), HashSet::new());
        for input in &bin.inputs {
            positions.extend(input.deletes.positions.iter().filter(|f| seen.insert(f.path.as_str())).cloned());
            equality.extend(input.deletes.equality.iter().filter(|f| seen.insert(f.path.as_str())).cloned());
        }
        let wanted: HashSet<&str> = bin
            .inputs
            .iter()
            .filter(|input| !input.deletes.positions.is_empty())
            .map(|input| input.file.path.as_str())
            .collect();
        let paths: Vec<String> = positions.iter().map(|file| file.path.clone()).collect();
        let reads =
            futures::stream::iter(paths).map(|path| async move { positions::read_parquet(reader, &path).await });
        let (mut reads, mut positions) = (reads.buffer_unordered(OPENED_AHEAD), Positions::new());
        while let Some(deleted) = reads.try_next().await? {
            for (path, rows) in deleted.into_iter().filter(|(path, _)| wanted.contains(path.as_str())) {
                *positions.entry(path).or_default() |= rows;
            }
        }
        Ok(Self {
            positions,
            equality: Arc::new(Equality::read(reader, metadata, &equality).await?),
            none: Arc::default(),
        })
    }

    fn equality_for(&self, input: &Input) -> Arc<Equality> {
        Arc::clone(if input.deletes.equality.is_empty() { &self.none } else { &self.equality })
    }
}

/// The files that a bin becomes.
struct Sink<'a> {
    rewriter: &'a Rewriter<'a>,
    bin: &'a Bin,
    output: Option<FileWriter>,
    done: Vec<Written>,
    copied: u64,
}

impl Sink<'_> {
    fn output(&mut self, format: &Format) -> Result<&mut FileWriter> {
        match self.output {
            Some(ref mut output) => Ok(output),
            None => {
                let url = writable::new_file_url(self.rewriter.metadata, "");
                Ok(self.output.insert(FileWriter::create(self.rewriter.reader.io(), url, format.clone())?))
            }
        }
    }

    async fn write(&mut self, format: &Format, batch: &RecordBatch) -> Result<()> {
        self.output(format)?.write(batch).await?;
        self.roll().await
    }

    /// Copies the row groups that are worth it and merges the others.
    async fn copy_or_merge(&mut self, format: &Format, from: &Source, deletes: &Deletes, input: &Input) -> Result<()> {
        let mut small = Vec::new();
        for (at, group) in from.metadata().row_groups().iter().enumerate() {
            if group.num_rows() < COPY_MIN_ROWS && group.compressed_size() < COPY_MIN_BYTES {
                small.push(at);
                continue;
            }
            let (chunks, blooms) = from.row_group(at).await?;
            self.output(format)?.copy(group, &Arc::new(chunks), blooms).await?;
            self.copied += 1;
            self.roll().await?;
        }
        if small.is_empty() {
            return Ok(());
        }
        let none = Arc::clone(&deletes.none);
        let mut batches = rows::stream(from.clone(), Some(small), Default::default(), none, input.file.sequence)?;
        while let Some(batch) = batches.try_next().await? {
            self.write(format, &batch).await?;
        }
        Ok(())
    }

    async fn roll(&mut self) -> Result<()> {
        let limit = self.rewriter.policy.target_file_bytes.saturating_mul(OVERSHOOT).max(self.bin_share());
        if self.output.as_ref().is_some_and(|output| output.bytes() >= limit) {
            self.close().await?;
        }
        Ok(())
    }

    /// Never more files out than came in, whatever their encoding was.
    fn bin_share(&self) -> u64 {
        match self.bin.bytes() > self.rewriter.policy.target_file_bytes.saturating_mul(OVERSHOOT) {
            true => 0,
            false => u64::MAX,
        }
    }

    async fn close(&mut self) -> Result<()> {
        if let Some(output) = self.output.take() {
            self.done.push(output.finish().await?);
        }
        Ok(())
    }

    async fn finish(mut self) -> Result<Rewritten> {
        self.close().await?;
        let metadata = self.rewriter.metadata;
        let files = self.done.iter().map(|written| data_file::describe(written, &self.bin.partition, metadata));
        let files = files.collect::<Result<Vec<_>, _>>()?;
        let rows = files.iter().map(DataFile::record_count).sum();
        Ok(Rewritten { files, rows, copied_row_groups: self.copied })
    }

    async fn abort(self) {
        if let Some(output) = self.output {
            output.abort().await;
        }
        let urls: Vec<String> = self.done.into_iter().map(|written| written.url).collect();
        io::discard(self.rewriter.reader.io().as_ref(), &urls).await;
    }
}
