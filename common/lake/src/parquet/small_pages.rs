//! Chooses the pages of a table with indexes. A lookup unpacks one page of each column for each row, so they should be
//! small. But small pages compress worse, by an amount that only the values can tell, so a sample is encoded on trial.

use std::sync::Arc;

use arrow_array::RecordBatch;
use coldfront_core::cpu_yield::CpuYield;
use iceberg::spec::TableMetadata;
use parquet::arrow::ArrowWriter;
use parquet::arrow::arrow_writer::ArrowWriterOptions;
use parquet::basic::Compression;
use parquet::errors::Result;
use parquet::file::properties::WriterPropertiesBuilder;
use parquet::schema::types::SchemaDescriptor;

use super::adapt;

/// If this table property is set, it decides instead of the table's indexes.
const PROPERTY: &str = "coldfront.parquet.small-pages";
const PAGE_BYTES: usize = 8 * 1024;
/// Values of at least the second size begin with pages of the first.
const LONG_PAGE_BYTES: usize = 16 * 1024;
const LONG_VALUE_BYTES: usize = 48;
/// Ordered values take almost no space, but a lookup has to pass all those that precede its row in the page.
const PAGE_ROWS: usize = 8192;
/// The writer checks the size of a page only after each batch, so a batch is limited by both.
const BATCH_ROWS: usize = 128;
const BATCH_BYTES: usize = 2048;
/// Pages grow until the sample is at most this much larger than with the usual pages.
const GROWTH_MAX_PERCENT: i64 = 8;
/// The usual pages are about this large if their values are long, because they end only between large batches.
const PAGE_MAX_BYTES: usize = 512 * 1024;
/// A smaller growth is always accepted, because page headers alone exceed that share of a table that takes almost no space.
const GROWTH_MIN_BYTES: i64 = 512;
/// A column on which the codec saves less gets Snappy, which just copies what it cannot compress. Unlike no codec at
/// all, that still shrinks later rows that differ from the sample.
const SAVING_MIN_PERCENT: i64 = 3;
const TRIAL_ROWS: usize = 8192;
const TRIAL_BYTES: usize = 1024 * 1024;

pub fn are_wanted(metadata: &TableMetadata, is_indexed: bool) -> bool {
    metadata.properties().get(PROPERTY).and_then(|value| value.to_ascii_lowercase().parse().ok()).unwrap_or(is_indexed)
}

/// Returns the size beyond which the dictionary of a column has nearly all its values. It then saves nothing, but a lookup
/// would have to unpack all of it.
pub(super) fn dictionary_bytes_max(rows: &[RecordBatch], at: usize) -> usize {
    let bytes: usize = rows.iter().map(|batch| adapt::array_bytes(batch.column(at))).sum();
    (bytes / 10 * 9).max(LONG_PAGE_BYTES)
}

/// The settings of each top-level column.
#[derive(Clone, Default)]
pub(super) struct Layout {
    page_bytes: Vec<usize>,
    is_incompressible: Vec<bool>,
    widest_bytes: usize,
}

/// The size of an encoded column.
#[derive(Clone, Copy)]
struct Size {
    packed: i64,
    unpacked: i64,
}

impl Layout {
    /// Chooses by the widths of the values alone.
    pub fn by_width(sample: &[RecordBatch]) -> Self {
        let rows = sample.iter().map(RecordBatch::num_rows).sum::<usize>().max(1);
        let width = |at| sample.iter().map(|batch| adapt::array_bytes(batch.column(at))).sum::<usize>() / rows;
        let widths = Vec::from_iter((0..sample.first().map_or(0, RecordBatch::num_columns)).map(width));
        let page_bytes = |width: &usize| if *width < LONG_VALUE_BYTES { PAGE_BYTES } else { LONG_PAGE_BYTES };
        Self {
            page_bytes: widths.iter().map(page_bytes).collect(),
            is_incompressible: Vec::new(),
            widest_bytes: widths.into_iter().max().unwrap_or(0),
        }
    }

    /// Refines [`Self::by_width`]. `usual` has the settings of a table without indexes.
    pub fn by_trial(
        sample: &[RecordBatch],
        schema: &SchemaDescriptor,
        usual: &WriterPropertiesBuilder,
    ) -> Result<Self> {
        let mut layout = Self::by_width(sample);
        let (trials, batch_rows) = (Trial::of_columns(sample, schema, usual)?, layout.batch_rows());
        let growth = |at: usize, page_bytes: usize| {
            let small = trials[at].settings.clone().set_data_page_size_limit(page_bytes);
            Ok(trials[at].encode(small.set_write_batch_size(batch_rows))?.packed - trials[at].usual.packed)
        };
        let growths = (0..trials.len()).map(|at| growth(at, layout.page_bytes[at]));
        let mut growths = growths.collect::<Result<Vec<_>>>()?;
        let allowed = |at: usize| trials[at].usual.packed * GROWTH_MAX_PERCENT / 100;
        let allowed_in_all = (0..trials.len()).map(allowed).sum::<i64>().max(GROWTH_MIN_BYTES);
        while growths.iter().sum::<i64>() > allowed_in_all {
            let may_grow = |at: &usize| growths[*at] > allowed(*at) && layout.page_bytes[*at] < PAGE_MAX_BYTES;
            let Some(worst) = (0..trials.len()).filter(may_grow).max_by_key(|at| growths[*at]) else { break };
            // The sample has too few of the largest pages to tell their sizes apart.
            let doubled = 2 * layout.page_bytes[worst];
            layout.page_bytes[worst] = if doubled <= TRIAL_BYTES / 8 { doubled } else { PAGE_MAX_BYTES };
            growths[worst] = growth(worst, layout.page_bytes[worst])?;
        }
        // A sample that takes little space, such as one of NULLs, says nothing about the rows that follow.
        let saves_little = |size: Size| {
            size.unpacked >= PAGE_BYTES as i64 / 2 && 100 * size.packed > (100 - SAVING_MIN_PERCENT) * size.unpacked
        };
        layout.is_incompressible = trials.iter().map(|trial| saves_little(trial.usual)).collect();
        Ok(layout)
    }

    fn batch_rows(&self) -> usize {
        (BATCH_BYTES / self.widest_bytes.max(1)).clamp(1, BATCH_ROWS)
    }

    pub fn apply(
        &self,
        properties: WriterPropertiesBuilder,
        schema: &SchemaDescriptor,
        may_change_codec: bool,
    ) -> WriterPropertiesBuilder {
        let mut properties =
            properties.set_data_page_row_count_limit(PAGE_ROWS).set_write_batch_size(self.batch_rows());
        for (leaf, column) in schema.columns().iter().enumerate() {
            let root = schema.get_column_root_idx(leaf);
            let page_bytes = self.page_bytes.get(root).copied().unwrap_or(PAGE_BYTES);
            properties = properties.set_column_data_page_size_limit(column.path().clone(), page_bytes);
            if may_change_codec && self.is_incompressible.get(root) == Some(&true) {
                properties = properties.set_column_compression(column.path().clone(), Compression::SNAPPY);
            }
        }
        properties
    }
}

/// The first values of one top-level column.
struct Trial {
    rows: RecordBatch,
    schema: SchemaDescriptor,
    settings: WriterPropertiesBuilder,
    usual: Size,
}

impl Trial {
    fn of_columns(
        sample: &[RecordBatch],
        schema: &SchemaDescriptor,
        usual: &WriterPropertiesBuilder,
    ) -> Result<Vec<Self>> {
        let Some(first) = sample.first() else { return Ok(Vec::new()) };
        let (mut parts, mut rows_left, mut bytes_left) = (Vec::new(), TRIAL_ROWS, TRIAL_BYTES);
        for batch in sample {
            let row_bytes = (adapt::slice_bytes(batch) / batch.num_rows().max(1)).max(1);
            let rows = batch.num_rows().min(rows_left).min(bytes_left.div_ceil(row_bytes));
            (rows_left, bytes_left) = (rows_left - rows, bytes_left.saturating_sub(rows * row_bytes));
            parts.push(batch.slice(0, rows));
        }
        let (rows, mut cpu) = (arrow_select::concat::concat_batches(first.schema_ref(), &parts)?, CpuYield::begin());
        let fields = schema.root_schema().get_fields().iter().enumerate();
        let trials = fields.map(|(at, field)| {
            cpu.offer();
            let root = parquet::schema::types::Type::group_type_builder("trial").with_fields(vec![Arc::clone(field)]);
            Self::new(rows.project(&[at])?, SchemaDescriptor::new(Arc::new(root.build()?)), usual.clone())
        });
        trials.collect()
    }

    fn new(rows: RecordBatch, schema: SchemaDescriptor, settings: WriterPropertiesBuilder) -> Result<Self> {
        let paths = schema.columns().iter().map(|column| column.path().clone());
        let plain = paths.fold(settings.clone(), |plain, path| plain.set_column_dictionary_enabled(path, false));
        let mut trial = Self { rows, schema, settings, usual: Size { packed: 0, unpacked: 0 } };
        trial.usual = trial.encode(trial.settings.clone())?;
        // A dictionary that gains nothing on the sample will overflow, and most rows will then be stored without it.
        let without_dictionary = trial.encode(plain.clone())?;
        if without_dictionary.unpacked <= trial.usual.unpacked {
            (trial.settings, trial.usual) = (plain, without_dictionary);
        }
        Ok(trial)
    }

    fn encode(&self, settings: WriterPropertiesBuilder) -> Result<Size> {
        let options = ArrowWriterOptions::new().with_properties(settings.build()).with_skip_arrow_metadata(true);
        let options = options.with_parquet_schema(self.schema.clone());
        let mut writer = ArrowWriter::try_new_with_options(std::io::sink(), self.rows.schema(), options)?;
        writer.write(&self.rows)?;
        let metadata = writer.close()?;
        let groups = metadata.row_groups().iter();
        Ok(Size {
            packed: groups.clone().map(|group| group.compressed_size()).sum(),
            unpacked: groups.map(|group| group.total_byte_size()).sum(),
        })
    }
}
