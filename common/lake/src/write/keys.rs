//! Splits rows by a partition spec, and sorts them by a sort order.

use std::collections::HashMap;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, RecordBatch, UInt32Array};
use arrow_row::{RowConverter, Rows};
use arrow_schema::{ArrowError, DataType, Fields, SortOptions};
use arrow_select::concat::concat_batches;
use arrow_select::nullif::nullif;
use arrow_select::take::take_record_batch;
use iceberg::TableUpdate;
use iceberg::arrow::arrow_primitive_to_literal;
use iceberg::spec::{
    NullOrder, PartitionSpec, Schema, SortDirection, SortField, Struct, TableMetadata, Transform, Type,
};

use super::transform;
use crate::error::{InArrow, InIceberg, LakeError, Result};
use crate::parquet::adapt;
use crate::parquet::writer::ROW_GROUP_ROWS;
use crate::vectors;

/// The files that were added up to this sequence number predate the table's sort order. A compacted file keeps the data sequence
/// number of its rows, but has a new number of its own, so no file is sorted twice.
pub const UNSORTED_PROPERTY: &str = "coldfront.unsorted-up-to";

const PARTITIONING: &str = "could not compute the partition of a row";
const SORTING: &str = "could not sort rows";

/// Returns the update by which all present files of a table count as unsorted.
pub fn note_unsorted(metadata: &TableMetadata) -> TableUpdate {
    let last = (UNSORTED_PROPERTY.to_owned(), metadata.last_sequence_number().to_string());
    TableUpdate::SetProperties { updates: [last].into() }
}

/// Finds a column, which may be nested in structs. Its value is NULL wherever an enclosing struct is.
fn source(fields: &Fields, columns: &[ArrayRef], id: i32) -> Option<ArrayRef> {
    fields.iter().zip(columns).find_map(|(field, column)| match (field.data_type(), column.nulls()) {
        _ if adapt::field_id(field) == Some(id) => Some(Arc::clone(column)),
        (DataType::Struct(members), None) => source(members, column.as_struct().columns(), id),
        (DataType::Struct(members), Some(valid)) => {
            nullif(&source(members, column.as_struct().columns(), id)?, &(!valid.inner()).into()).ok()
        }
        _ => None,
    })
}

fn key(batch: &RecordBatch, id: i32, function: Transform) -> Result<ArrayRef, ArrowError> {
    let column = source(batch.schema_ref().fields(), batch.columns(), id);
    transform::apply(function, &column.ok_or_else(|| ArrowError::SchemaError(format!("field {id} does not exist")))?)
}

/// Encodes keys as byte strings that compare like the keys.
fn encode(keys: &[ArrayRef], options: impl Iterator<Item = SortOptions>) -> Result<Rows, ArrowError> {
    let field =
        |(key, options): (&ArrayRef, _)| arrow_row::SortField::new_with_options(key.data_type().clone(), options);
    RowConverter::new(keys.iter().zip(options).map(field).collect())?.convert_columns(keys)
}

pub struct Partitioner {
    /// The source column, transform and result type of each field. A void field, which needs no source, is `None`.
    fields: Vec<Option<(i32, Transform, Type)>>,
}

impl Partitioner {
    pub fn new(spec: &PartitionSpec, schema: &Schema) -> Result<Self> {
        let fields = spec.fields().iter().map(|field| match (field.transform, schema.field_by_id(field.source_id)) {
            (Transform::Void, _) => Ok(None),
            (Transform::Unknown, _) | (_, None) => Err(LakeError::Refused(format!(
                "cannot write to a table whose partition field \"{}\" has an unknown transform or source column",
                field.name
            ))),
            (transform, Some(source)) => {
                let kind = transform.result_type(&source.field_type).in_iceberg("the partition spec")?;
                Ok(Some((field.source_id, transform, kind)))
            }
        });
        Ok(Self { fields: fields.collect::<Result<_>>()? })
    }

    /// Returns the partition of a non-empty batch, if all its rows are in the same one.
    pub fn single(&self, batch: &RecordBatch) -> Result<Option<Struct>> {
        let (keys, rest) = (self.keys(batch)?, batch.num_rows() - 1);
        let is_constant = keys.iter().all(|key| key.slice(0, rest).to_data() == key.slice(1, rest).to_data());
        is_constant.then(|| self.tuple(&keys, 0)).transpose()
    }

    /// Returns a copy of the rows of each partition. Partitions and rows keep the order in which they appear.
    pub fn split(&self, batches: Vec<RecordBatch>) -> Result<Vec<(Struct, RecordBatch)>> {
        let Some(batch) = concat(batches).in_arrow(PARTITIONING)? else { return Ok(Vec::new()) };
        let keys = self.keys(&batch)?;
        let encoded = encode(&keys, std::iter::repeat(SortOptions::default())).in_arrow(PARTITIONING)?;
        let (mut numbers, mut groups, mut current) = (HashMap::new(), Vec::<Vec<u32>>::new(), 0);
        for (row, key) in encoded.iter().enumerate() {
            if row == 0 || key != encoded.row(row - 1) {
                current = *numbers.entry(key).or_insert(groups.len());
                groups.resize_with(numbers.len(), Vec::new);
            }
            groups[current].push(row as u32);
        }
        let groups = groups.into_iter().map(|rows| {
            let tuple = self.tuple(&keys, rows[0] as usize)?;
            Ok((tuple, take_record_batch(&batch, &UInt32Array::from(rows)).in_arrow(PARTITIONING)?))
        });
        groups.collect()
    }

    fn keys(&self, batch: &RecordBatch) -> Result<Vec<ArrayRef>> {
        self.fields
            .iter()
            .flatten()
            .map(|(id, transform, _)| key(batch, *id, *transform).in_arrow(PARTITIONING))
            .collect()
    }

    fn tuple(&self, keys: &[ArrayRef], row: usize) -> Result<Struct> {
        let mut keys = keys.iter();
        let values = self.fields.iter().map(|field| {
            let Some((kind, key)) = field.as_ref().and_then(|(_, _, kind)| Some((kind, keys.next()?))) else {
                return Ok(None);
            };
            Ok(arrow_primitive_to_literal(&key.slice(row, 1), kind).in_iceberg("a partition value")?.pop().flatten())
        });
        values.collect()
    }
}

fn concat(batches: Vec<RecordBatch>) -> Result<Option<RecordBatch>, ArrowError> {
    batches.first().map(|first| concat_batches(first.schema_ref(), &batches)).transpose()
}

/// Returns the order of the rows in new files: the clusters of the first vector index, and then the table's sort order.
pub fn table_order(metadata: &TableMetadata) -> Vec<SortField> {
    vectors::order(metadata).into_iter().chain(sort_order(metadata).iter().cloned()).collect()
}

/// Returns the sort order of a table. Spec, "Sorting": writers need not follow it, so one that cannot be computed is
/// treated as empty.
fn sort_order(metadata: &TableMetadata) -> &[SortField] {
    let (fields, schema) = (&metadata.default_sort_order().fields, metadata.current_schema());
    let is_known = |field: &SortField| {
        field.transform != Transform::Unknown && schema.accessor_by_field_id(field.source_id).is_some()
    };
    if fields.iter().all(is_known) { fields } else { &[] }
}

/// Sorted rows, with the encoded keys of the first and the last.
#[derive(Default)]
pub struct Run {
    pub batches: Vec<RecordBatch>,
    pub first_key: Vec<u8>,
    pub last_key: Vec<u8>,
}

impl Run {
    /// A run that is sorted by a tenant or a device has all of them, so only its row groups can be skipped. Each row group
    /// repeats its dictionaries and costs a scan some time, which limits their number.
    const GROUPS: usize = 16;
    const GROUP_ROWS_MIN: usize = 8192;

    /// Returns the number of rows in each row group, given the order of the run.
    pub fn group_rows(&self, metadata: &TableMetadata, order: &[SortField]) -> usize {
        let first = order.first().zip(self.batches.first());
        let leading = first.and_then(|(key, batch)| adapt::column(batch, key.source_id));
        // Files that are sorted by time hardly overlap, and vectors have row groups of their own.
        if leading.is_none_or(|(values, _)| values.data_type().is_temporal()) || vectors::order(metadata).is_some() {
            return ROW_GROUP_ROWS;
        }
        let rows: usize = self.batches.iter().map(RecordBatch::num_rows).sum();
        rows.div_ceil((rows / Self::GROUP_ROWS_MIN).clamp(1, Self::GROUPS)).min(ROW_GROUP_ROWS)
    }
}

/// Sorts non-empty batches. Rows that are already in order are not copied.
pub fn sort(batches: Vec<RecordBatch>, order: &[SortField]) -> Result<Run> {
    // Rows of a file from before a column was added have no values to sort by.
    let has_column = |batch: &RecordBatch, id| source(batch.schema_ref().fields(), batch.columns(), id).is_some();
    let order: Vec<_> =
        order.iter().filter(|field| batches.first().is_some_and(|batch| has_column(batch, field.source_id))).collect();
    if order.is_empty() {
        return Ok(Run { batches, ..Run::default() });
    }
    let options = order.iter().map(|field| SortOptions {
        descending: field.direction == SortDirection::Descending,
        nulls_first: field.null_order == NullOrder::First,
    });
    let encoded = batches.iter().map(|batch| {
        let keys = order.iter().map(|field| key(batch, field.source_id, field.transform));
        encode(&keys.collect::<Result<Vec<_>, _>>()?, options.clone())
    });
    let encoded = encoded.collect::<Result<Vec<_>, _>>().in_arrow(SORTING)?;
    let mut keys: Vec<(&[u8], u32)> = encoded.iter().flatten().map(|key| key.data()).zip(0..).collect();
    let batches = if keys.is_sorted() {
        batches
    } else {
        keys.sort_unstable();
        let rows = UInt32Array::from_iter_values(keys.iter().map(|(_, row)| *row));
        let all = concat(batches).in_arrow(SORTING)?;
        all.iter().map(|all| take_record_batch(all, &rows).in_arrow(SORTING)).collect::<Result<_>>()?
    };
    let owned = |key: Option<&(&[u8], u32)>| key.map(|(key, _)| key.to_vec()).unwrap_or_default();
    Ok(Run { batches, first_key: owned(keys.first()), last_key: owned(keys.last()) })
}
