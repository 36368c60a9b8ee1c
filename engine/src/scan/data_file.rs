//! A data file, as its manifest entry describes it.

use std::sync::{Arc, OnceLock};

use coldfront_lake::metadata::{NewFile, conversions};
use iceberg::spec::{DataFileFormat, PartitionSpec, Schema, Struct, TableMetadata, Transform};

use super::statistics::{Statistics, scalar};
use crate::cache::Key;
use crate::duckdb::table_scan::Scalar;

/// The approximate overhead of the allocations of one file.
const ALLOCATION_BYTES: usize = 96;

pub struct DataFile {
    pub url: Arc<str>,
    pub size: u64,
    pub rows: u64,
    pub sequence_number: i64,
    pub format: DataFileFormat,
    pub spec_id: i32,
    pub partition: Key,
    pub partition_values: Struct,
    /// The values of identity partitions, by the ID of their source column.
    pub constants: Vec<(i32, Option<Scalar>)>,
    pub statistics: Statistics,
    /// The indexes keep their identity of the file here, because it is costly to compute.
    pub index_id: OnceLock<u128>,
}

impl DataFile {
    /// Describes a file that is newer than all delete files.
    pub fn staged(metadata: &TableMetadata, new: &NewFile) -> Self {
        let unknown = PartitionSpec::unpartition_spec();
        let spec = metadata.partition_spec_by_id(new.spec_id).map_or(&unknown, |spec| spec);
        Self::new(&conversions::file_schema(metadata), spec, &new.file, metadata.last_sequence_number() + 1)
    }

    /// Describes a Parquet file whose partition and statistics are unknown.
    pub fn unlisted(url: &str, size: u64, rows: u64, sequence_number: i64) -> Self {
        let (url, format, partition_values) = (url.into(), DataFileFormat::Parquet, Struct::empty());
        let (spec_id, partition, constants, statistics, index_id) = Default::default();
        Self {
            url,
            size,
            rows,
            sequence_number,
            format,
            spec_id,
            partition,
            partition_values,
            constants,
            statistics,
            index_id,
        }
    }

    pub(super) fn new(
        schema: &Schema,
        spec: &PartitionSpec,
        file: &iceberg::spec::DataFile,
        sequence_number: i64,
    ) -> Self {
        let (partition, values) = partition_of(spec, file);
        let statistics = Statistics::of_file(file, schema, spec, &values);
        let identities = spec.fields().iter().zip(values).filter(|(field, _)| field.transform == Transform::Identity);
        Self {
            url: file.file_path().into(),
            size: file.file_size_in_bytes(),
            rows: file.record_count(),
            sequence_number,
            format: file.file_format(),
            spec_id: spec.spec_id(),
            partition,
            partition_values: file.partition().clone(),
            constants: identities.map(|(field, value)| (field.source_id, value)).collect(),
            statistics,
            index_id: OnceLock::new(),
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of::<Self>() + self.url.len() + self.statistics.memory_bytes() + ALLOCATION_BYTES
    }
}

/// Returns a key for an entry's partition, and its values. The key does not change when a type is promoted, and all
/// unpartitioned specs share the default key.
pub fn partition_of(spec: &PartitionSpec, file: &iceberg::spec::DataFile) -> (Key, Vec<Option<Scalar>>) {
    let values = file.partition().iter();
    let values: Vec<_> = values.map(|value| scalar(&value?.as_primitive_literal()?)).collect();
    match spec.is_unpartitioned() {
        true => (Key::default(), values),
        false => (Key::default().child(format!("{} {values:?}", spec.spec_id())), values),
    }
}
