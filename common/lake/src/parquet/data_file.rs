//! Derives the manifest entry of a Parquet file from its footer. Spec, "Manifests", `data_file`.

use std::collections::HashMap;

use iceberg::spec::{
    DataContentType, DataFile, DataFileBuilder, DataFileFormat, Datum, Literal, PrimitiveLiteral, PrimitiveType,
    Struct, StructType, TableMetadata, Type,
};
use parquet::basic::{LogicalType, TimeUnit};
use parquet::data_type::AsBytes;
use parquet::file::metadata::{ColumnChunkMetaData, ParquetMetaData};
use parquet::file::statistics::Statistics;
use parquet::schema::types::ColumnDescriptor;

use crate::error::{LakeError, Result};
use crate::manifest::bounds::{self, Side};
use crate::manifest::field::{DELETE_FILE_PATH, DELETE_POSITION};
use crate::metadata::{FullSchema, conversions, defaults};
use crate::parquet::adapt;
use crate::parquet::writer::Written;

/// The default length of string and binary bounds. Iceberg's usual 16 is too short for keys with a common prefix.
const BOUND_LENGTH: usize = 64;

/// The statistics of a column over all row groups.
#[derive(Default)]
struct Column {
    size: u64,
    values: u64,
    nulls: Option<u64>,
    lower: Bound,
    upper: Bound,
}

/// A bound is `None` while only NULLs were seen, and stays `Unknown` once a row group lacks it.
#[derive(Default)]
enum Bound {
    #[default]
    None,
    Known(Datum),
    Unknown,
}

/// A partition of one partition spec.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Partition {
    pub spec_id: i32,
    pub values: Struct,
}

impl Partition {
    /// Converts partition values to their current types. A manifest has the types from when it was written, so the same
    /// partition would otherwise differ before and after a column was promoted. Spec, "Schema Evolution".
    pub fn of(spec_id: i32, values: &Struct, present: Option<&StructType>) -> Self {
        let Some(present) = present.filter(|present| present.fields().len() == values.iter().count()) else {
            return Self { spec_id, values: values.clone() };
        };
        let promoted = values.iter().zip(present.fields()).map(|(value, field)| match (value, &*field.field_type) {
            (Some(Literal::Primitive(PrimitiveLiteral::Int(value))), Type::Primitive(PrimitiveType::Long)) => {
                Some(Literal::long(i64::from(*value)))
            }
            (Some(Literal::Primitive(PrimitiveLiteral::Float(value))), Type::Primitive(PrimitiveType::Double)) => {
                Some(Literal::double(f64::from(value.0)))
            }
            (value, _) => value.cloned(),
        });
        Self { spec_id, values: promoted.collect() }
    }
}

/// Returns the entry of a data file.
pub fn describe(written: &Written, partition: &Partition, metadata: &TableMetadata) -> Result<DataFile> {
    build(&builder(written, partition, metadata))
}

pub(crate) fn build(builder: &DataFileBuilder) -> Result<DataFile> {
    builder.build().map_err(|error| LakeError::Refused(format!("could not create a manifest entry: {error}")))
}

/// Returns the entry of a data file, for the caller to amend.
pub(crate) fn builder(written: &Written, partition: &Partition, metadata: &TableMetadata) -> DataFileBuilder {
    let mut columns = columns(&written.metadata, metadata);
    columns.retain(|id, _| metrics_mode(metadata, *id) != "none");
    let of = |get: &dyn Fn(&Column) -> Option<u64>| -> HashMap<i32, u64> {
        columns.iter().filter_map(|(id, column)| Some((*id, get(column)?))).collect()
    };
    let bounds = |side| -> HashMap<i32, Datum> {
        let bounds = columns.iter().filter_map(|(id, column)| {
            let Bound::Known(bound) = (if side == Side::Lower { &column.lower } else { &column.upper }) else {
                return None;
            };
            Some((*id, bounds::truncate(bound.clone(), bound_length(&metrics_mode(metadata, *id))?, side)?))
        });
        bounds.collect()
    };
    let groups = written.metadata.row_groups();
    let offsets = groups.iter().filter_map(|group| group.columns().first()).map(|c| c.byte_range().0 as i64).collect();
    let mut builder = DataFileBuilder::default();
    builder
        .content(DataContentType::Data)
        .file_path(written.url.clone())
        .file_format(DataFileFormat::Parquet)
        .partition(partition.values.clone())
        .partition_spec_id(partition.spec_id)
        .record_count(groups.iter().map(|group| group.num_rows() as u64).sum::<u64>())
        .file_size_in_bytes(written.bytes)
        .column_sizes(of(&|column| Some(column.size)))
        .value_counts(of(&|column| Some(column.values)))
        .null_value_counts(of(&|column| column.nulls))
        .lower_bounds(bounds(Side::Lower))
        .upper_bounds(bounds(Side::Upper))
        .nan_value_counts(columns.keys().filter_map(|id| Some((*id, *written.nan_counts.get(id)?))).collect())
        .split_offsets(Some(offsets));
    builder
}

/// Returns which statistics the table's properties ask for: `none`, `counts`, `truncate(N)` or `full`.
fn metrics_mode(metadata: &TableMetadata, id: i32) -> String {
    if matches!(id, DELETE_FILE_PATH | DELETE_POSITION) {
        return "full".to_owned();
    }
    let (properties, schema) = (metadata.properties(), metadata.full_schema());
    let mode = schema
        .name_by_field_id(conversions::represented_id(metadata, id))
        .and_then(|name| properties.get(&format!("write.metadata.metrics.column.{name}")));
    let mode = mode.or(properties.get("write.metadata.metrics.default")).map(|mode| mode.to_ascii_lowercase());
    // The counts show that the file has the column, and that a stand-in has all its values.
    let needs_counts = || {
        defaults::counted_ids(metadata).iter().any(|(_, counted)| *counted == id)
            || conversions::stand_ins(metadata).iter().any(|(_, stand_in)| defaults::counted_id(stand_in) == id)
    };
    match mode.unwrap_or_default() {
        mode if mode == "none" && needs_counts() => "counts".to_owned(),
        mode => mode,
    }
}

fn bound_length(mode: &str) -> Option<usize> {
    let truncated = || mode.strip_prefix("truncate(")?.strip_suffix(')')?.parse().ok();
    match mode {
        "counts" => None,
        "full" => Some(usize::MAX),
        _ => truncated().or(Some(BOUND_LENGTH)),
    }
}

fn columns(footer: &ParquetMetaData, metadata: &TableMetadata) -> HashMap<i32, Column> {
    let mut out: HashMap<i32, Column> = HashMap::new();
    for group in footer.row_groups() {
        for chunk in group.columns() {
            let descriptor = chunk.column_descr();
            let Some(id) = adapt::column_id(descriptor) else { continue };
            let known = out.entry(id).or_insert_with(|| Column { nulls: Some(0), ..Column::default() });
            known.size += chunk.compressed_size().unsigned_abs();
            known.values += chunk.num_values().unsigned_abs();
            let nulls = chunk.statistics().and_then(Statistics::null_count_opt);
            known.nulls = known.nulls.zip(nulls).map(|(a, b)| a + b);
            // Like Iceberg for Java, record no bounds for the elements of lists and maps.
            let kind = match descriptor.max_rep_level() {
                0 => primitive(metadata, id),
                _ => None,
            };
            let (lower, upper) = match kind {
                Some(kind) => bounds_of(chunk, descriptor, &kind),
                None => (Bound::Unknown, Bound::Unknown),
            };
            known.lower.widen(lower, |new, old| new < old);
            known.upper.widen(upper, |new, old| new > old);
        }
    }
    out
}

impl Bound {
    fn widen(&mut self, other: Self, replaces: impl Fn(&Datum, &Datum) -> bool) {
        let take = match (&*self, &other) {
            (_, Self::None) | (Self::Unknown, _) => false,
            (Self::None, _) | (_, Self::Unknown) => true,
            (Self::Known(old), Self::Known(new)) => replaces(new, old),
        };
        if take {
            *self = other;
        }
    }
}

/// Returns the type of a column in the current schema, or in an earlier one if it was dropped.
fn primitive(metadata: &TableMetadata, id: i32) -> Option<PrimitiveType> {
    match id {
        DELETE_FILE_PATH => return Some(PrimitiveType::String),
        DELETE_POSITION => return Some(PrimitiveType::Long),
        _ => {}
    }
    let current = metadata.full_schema();
    let schemas = std::iter::once(&current).chain(metadata.schemas_iter());
    match schemas.filter_map(|schema| schema.field_by_id(id)).next()?.field_type.as_ref() {
        Type::Primitive(kind) => Some(kind.clone()),
        _ => None,
    }
}

fn bounds_of(chunk: &ColumnChunkMetaData, descriptor: &ColumnDescriptor, kind: &PrimitiveType) -> (Bound, Bound) {
    let Some(statistics) = chunk.statistics() else { return (Bound::Unknown, Bound::Unknown) };
    if statistics.null_count_opt() == Some(chunk.num_values().unsigned_abs()) {
        return (Bound::None, Bound::None);
    }
    let is_bytes = matches!(statistics, Statistics::ByteArray(_) | Statistics::FixedLenByteArray(_));
    // Old writers compared bytes as signed.
    if (is_bytes && statistics.is_min_max_deprecated()) || !is_in_micros(descriptor) {
        return (Bound::Unknown, Bound::Unknown);
    }
    let bound = |bytes: Option<&[u8]>, side| {
        bytes.and_then(|bytes| datum(statistics, bytes, kind, side)).map_or(Bound::Unknown, Bound::Known)
    };
    (bound(statistics.min_bytes_opt(), Side::Lower), bound(statistics.max_bytes_opt(), Side::Upper))
}

/// Iceberg's bounds are in microseconds, so times in other units get none.
fn is_in_micros(descriptor: &ColumnDescriptor) -> bool {
    match descriptor.logical_type_ref() {
        Some(LogicalType::Time { unit, .. } | LogicalType::Timestamp { unit, .. }) => matches!(unit, TimeUnit::MICROS),
        _ => !matches!(
            descriptor.converted_type(),
            parquet::basic::ConvertedType::TIME_MILLIS | parquet::basic::ConvertedType::TIMESTAMP_MILLIS
        ),
    }
}

/// Converts a bound from Parquet's plain encoding. Spec, "Binary single-value serialization".
fn datum(statistics: &Statistics, bytes: &[u8], kind: &PrimitiveType, side: Side) -> Option<Datum> {
    use PrimitiveType as P;
    let make = |bytes: &[u8]| bounds::decode(bytes, kind, side).map_or_else(|substitute| substitute, Some);
    // Iceberg orders -0 before +0, but not every Parquet writer tells them apart.
    let signed = |value: f64| match (value == 0.0, side) {
        (true, Side::Lower) => -0.0,
        (true, Side::Upper) => 0.0,
        (false, _) => value,
    };
    let float = || Some(signed(f32::from_le_bytes(bytes.try_into().ok()?).into()));
    let int = || Some(i32::from_le_bytes(bytes.try_into().ok()?));
    let long = || Some(i64::from_le_bytes(bytes.try_into().ok()?));
    match (statistics, kind) {
        (Statistics::Boolean(_), P::Boolean) => make(bytes),
        (Statistics::Float(_), P::Float) => make((float()? as f32).as_bytes()),
        (Statistics::Float(_), P::Double) => make(float()?.as_bytes()),
        (Statistics::Double(_), P::Double) => make(signed(f64::from_le_bytes(bytes.try_into().ok()?)).as_bytes()),
        (Statistics::Int32(_), P::Int | P::Date) => make(bytes),
        (Statistics::Int32(_), P::Long) => make(&i64::from(int()?).to_le_bytes()),
        (Statistics::Int32(_), P::Decimal { .. }) => make(&int()?.to_be_bytes()),
        (Statistics::Int64(_), P::Long | P::Time | P::Timestamp | P::Timestamptz) => make(bytes),
        (Statistics::Int64(_), P::Decimal { .. }) => make(&long()?.to_be_bytes()),
        (Statistics::ByteArray(_), P::String | P::Binary | P::Decimal { .. }) => make(bytes),
        (Statistics::FixedLenByteArray(_), P::Uuid | P::Decimal { .. }) => make(bytes),
        (Statistics::FixedLenByteArray(_), P::Fixed(length)) if bytes.len() as u64 == *length => make(bytes),
        _ => None,
    }
}
