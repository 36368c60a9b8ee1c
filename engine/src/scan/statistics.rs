//! What manifests say about the values in a file or in all files of a manifest. Anything doubtful becomes "unknown".

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use chrono::{DateTime, NaiveDate};
use coldfront_core::index::seek::{decode, encode};
use iceberg::spec::{
    DataFile, Datum, ManifestFile, PartitionField, PartitionSpec, PrimitiveLiteral, PrimitiveType, Schema, Transform,
};
use serde::{Deserialize, Serialize};

use crate::duckdb::table_scan::Scalar;

const HOUR_MICROS: i128 = 3_600_000_000;

/// Bounds need not be tight. An upper bound of bytes also covers every value that begins with it, because some writers
/// truncate it without rounding up.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ColumnStatistics {
    pub lower: Option<Scalar>,
    pub upper: Option<Scalar>,
    pub nulls: Option<u64>,
    pub is_all_null: bool,
    /// Every value equals `lower`.
    pub is_constant: bool,
}

impl ColumnStatistics {
    /// Returns statistics that hold for the values of both.
    fn union(self, other: Self) -> Self {
        let nulls = self.nulls.zip(other.nulls).and_then(|(own, other)| own.checked_add(other));
        if self.is_all_null || other.is_all_null {
            return Self { nulls, ..if self.is_all_null { other } else { self } };
        }
        let outer = |(own, other): (Scalar, Scalar), outward: Ordering| match (&own, &other) {
            // The shorter bound covers the longer one on both sides.
            (Scalar::Bytes(left), Scalar::Bytes(right)) if right.starts_with(left) => Some(own),
            (Scalar::Bytes(left), Scalar::Bytes(right)) if left.starts_with(right) => Some(other),
            _ => Some(if own.partial_cmp(&other)? == outward { own } else { other }),
        };
        Self {
            lower: self.lower.zip(other.lower).and_then(|bounds| outer(bounds, Ordering::Less)),
            upper: self.upper.zip(other.upper).and_then(|bounds| outer(bounds, Ordering::Greater)),
            nulls,
            is_all_null: false,
            is_constant: false,
        }
    }
}

/// The buckets into which the values of a column fall.
pub struct Buckets {
    pub field_id: i32,
    pub count: u32,
    pub range: RangeInclusive<i128>,
}

/// The columns stay serialized, which takes a fifth of the memory. A scan decodes only those that its filters name.
#[derive(Default)]
pub struct Statistics {
    /// The sorted field IDs, each with the offset of its column in `columns`.
    fields: Box<[(i32, u32)]>,
    columns: Box<[u8]>,
    pub buckets: Vec<Buckets>,
}

impl Statistics {
    pub fn column(&self, field_id: i32) -> Option<ColumnStatistics> {
        let (_, offset) = self.fields[self.fields.binary_search_by_key(&field_id, |(id, _)| *id).ok()?];
        decode(&self.columns[offset as usize..]).ok().map(|(column, _)| column)
    }

    pub fn memory_bytes(&self) -> usize {
        size_of_val(&*self.fields) + self.columns.len()
    }

    /// Returns what holds for all rows of some files. A column is unknown if any of them lacks it.
    pub fn of_all<'a>(mut files: impl Iterator<Item = &'a Self> + Clone) -> Self {
        let Some(first) = files.next() else { return Self::default() };
        let of_field = |(id, _): &(i32, u32)| {
            Some((*id, files.clone().try_fold(first.column(*id)?, |all, file| Some(all.union(file.column(*id)?)))?))
        };
        Builder { columns: first.fields.iter().filter_map(of_field).collect(), buckets: Vec::new() }.finish()
    }

    pub fn of_file(file: &DataFile, schema: &Schema, spec: &PartitionSpec, partition: &[Option<Scalar>]) -> Self {
        let mut builder = Builder::default();
        for (id, nulls) in file.null_value_counts() {
            let column = builder.columns.entry(*id).or_default();
            (column.nulls, column.is_all_null) = (Some(*nulls), *nulls == file.record_count());
        }
        for (id, lower) in file.lower_bounds() {
            let column = builder.columns.entry(*id).or_default();
            let has_no_nan = file.nan_value_counts().get(id) == Some(&0);
            (column.lower, column.upper) = bounds(lower, file.upper_bounds().get(id), has_no_nan);
        }
        for (field, value) in spec.fields().iter().zip(partition) {
            if let Some(value) = value.as_ref().filter(|_| field.transform != Transform::Unknown) {
                builder.add_partitions(field, schema, value, value);
                // Every transform maps NULL to NULL.
                builder.columns.entry(field.source_id).or_default().nulls.get_or_insert(0);
                if field.transform == Transform::Identity && matches!(value, Scalar::Bytes(_)) {
                    builder.set_constant(field.source_id, value);
                }
            }
        }
        builder.finish()
    }

    /// Uses the partition summaries of the manifest list.
    pub fn of_manifest(manifest: &ManifestFile, schema: &Schema, spec: &PartitionSpec) -> Self {
        let mut builder = Builder::default();
        for (field, summary) in spec.fields().iter().zip(manifest.partitions.iter().flatten()) {
            let decode = |bytes: &[u8]| {
                let kind = field.transform.result_type(&schema.field_by_id(field.source_id)?.field_type).ok()?;
                Datum::try_from_bytes(bytes, kind.as_primitive_type()?.clone()).ok()
            };
            let [lower, upper] = [&summary.lower_bound, &summary.upper_bound].map(|bytes| decode(bytes.as_ref()?));
            if let Some((Some(lower), Some(upper))) = lower.map(|lower| bounds(&lower, upper.as_ref(), false)) {
                builder.add_partitions(field, schema, &lower, &upper);
            }
        }
        builder.finish()
    }
}

#[derive(Default)]
struct Builder {
    columns: BTreeMap<i32, ColumnStatistics>,
    buckets: Vec<Buckets>,
}

impl Builder {
    /// Derives bounds from a range of partition values, unless the column has bounds of its own.
    fn add_partitions(&mut self, field: &PartitionField, schema: &Schema, lower: &Scalar, upper: &Scalar) {
        let source = schema.field_by_id(field.source_id).and_then(|source| source.field_type.as_primitive_type());
        let range = match (field.transform, source, lower, upper) {
            (Transform::Bucket(count), _, Scalar::Integer(lower), Scalar::Integer(upper)) => {
                return self.buckets.push(Buckets { field_id: field.source_id, count, range: *lower..=*upper });
            }
            // DuckDB writes incorrect partition values of these types.
            (_, Some(PrimitiveType::Decimal { .. } | PrimitiveType::Uuid | PrimitiveType::Binary), ..) => None,
            (transform, Some(source), Scalar::Integer(lower), Scalar::Integer(upper)) => {
                source_range(transform, source, *lower, *upper).map(|range| range.map(Scalar::Integer))
            }
            (Transform::Identity | Transform::Truncate(_), Some(PrimitiveType::String), ..) => {
                Some([lower.clone(), upper.clone()])
            }
            _ => None,
        };
        if let Some([lower, upper]) = range {
            let column = self.columns.entry(field.source_id).or_default();
            column.lower.get_or_insert(lower);
            column.upper.get_or_insert(upper);
        }
    }

    /// Replaces truncated bounds with the full value, if the two agree.
    fn set_constant(&mut self, field_id: i32, value: &Scalar) {
        if let Some(column) = self.columns.get_mut(&field_id)
            && let (Some(Scalar::Bytes(lower)), Scalar::Bytes(bytes)) = (&column.lower, value)
            && bytes.starts_with(lower)
        {
            (column.lower, column.upper, column.is_constant) = (Some(value.clone()), Some(value.clone()), true);
        }
    }

    fn finish(self) -> Statistics {
        let (mut fields, mut columns) = (Vec::with_capacity(self.columns.len()), Vec::new());
        for (id, column) in &self.columns {
            fields.push((*id, columns.len() as u32));
            columns.extend(encode(column));
        }
        Statistics { fields: fields.into(), columns: columns.as_slice().into(), buckets: self.buckets }
    }
}

/// Returns the smallest and the largest value that a transform maps into a range of partition values.
fn source_range(transform: Transform, source: &PrimitiveType, lower: i128, upper: i128) -> Option<[i128; 2]> {
    let month_hours = |months: i128| {
        let year = i32::try_from(1970 + months.div_euclid(12)).ok()?;
        let first = NaiveDate::from_ymd_opt(year, months.rem_euclid(12) as u32 + 1, 1)?;
        Some(i128::from((first - DateTime::UNIX_EPOCH.date_naive()).num_hours()))
    };
    let start = |partition: i128| {
        let hours = match transform {
            Transform::Year => month_hours(12 * partition)?,
            Transform::Month => month_hours(partition)?,
            Transform::Day => 24 * partition,
            Transform::Hour => partition,
            _ => return None,
        };
        match source {
            PrimitiveType::Date => Some(hours.div_euclid(24)),
            PrimitiveType::Timestamp | PrimitiveType::Timestamptz => Some(hours * HOUR_MICROS),
            _ => None,
        }
    };
    match transform {
        Transform::Identity => Some([lower, upper]),
        // Truncation of the smallest integers wraps around to the largest.
        Transform::Truncate(width) => {
            let largest = if *source == PrimitiveType::Int { i32::MAX.into() } else { i128::from(i64::MAX) };
            Some([lower, upper + i128::from(width) - 1]).filter(|[_, upper]| *upper <= largest)
        }
        // Several writers round times before 1970 toward zero, which puts them one partition too late.
        _ => Some([start(lower - i128::from(lower <= 0))?, start(upper + 1)? - 1]),
    }
}

fn bounds(lower: &Datum, upper: Option<&Datum>, has_no_nan: bool) -> (Option<Scalar>, Option<Scalar>) {
    let is_uuid = *lower.data_type() == PrimitiveType::Uuid;
    match (scalar(lower.literal()), upper.and_then(|upper| scalar(upper.literal()))) {
        // Java orders each half of a UUID as a signed number, which can reverse the bounds.
        (Some(Scalar::Integer(lower)), Some(Scalar::Integer(upper))) if is_uuid && lower >> 64 <= upper >> 64 => {
            let second_half = i128::from(u64::MAX);
            (Some(Scalar::Integer(lower & !second_half)), Some(Scalar::Integer(upper | second_half)))
        }
        _ if is_uuid => (None, None),
        (Some(lower), Some(upper)) if lower > upper => (None, None),
        // NaN sorts above all numbers, but bounds exclude it.
        (lower @ Some(Scalar::Float(_)), _) if !has_no_nan => (lower, None),
        both => both,
    }
}

pub fn scalar(literal: &PrimitiveLiteral) -> Option<Scalar> {
    Some(match literal {
        PrimitiveLiteral::Boolean(value) => Scalar::Integer((*value).into()),
        PrimitiveLiteral::Int(value) => Scalar::Integer((*value).into()),
        PrimitiveLiteral::Long(value) => Scalar::Integer((*value).into()),
        PrimitiveLiteral::Int128(value) => Scalar::Integer(*value),
        PrimitiveLiteral::UInt128(value) => Scalar::from_uuid(*value),
        PrimitiveLiteral::Float(value) => Scalar::Float(value.0.into()),
        PrimitiveLiteral::Double(value) => Scalar::Float(value.0),
        PrimitiveLiteral::String(value) => Scalar::Bytes(value.as_bytes().into()),
        PrimitiveLiteral::Binary(value) => Scalar::Bytes(value.as_slice().into()),
        PrimitiveLiteral::AboveMax | PrimitiveLiteral::BelowMin => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partition_values_become_ranges_of_the_source_column() {
        let days = |transform, value| source_range(transform, &PrimitiveType::Date, value, value);
        assert_eq!(days(Transform::Month, 1), Some([31, 58]));
        assert_eq!(days(Transform::Year, 2), Some([730, 1095]));
        assert_eq!(days(Transform::Month, 0), Some([-31, 30]), "December 1969 may have been rounded up");
        assert_eq!(days(Transform::Void, 1), None);
        let hours = source_range(Transform::Hour, &PrimitiveType::Timestamp, 1, 2);
        assert_eq!(hours, Some([HOUR_MICROS, 3 * HOUR_MICROS - 1]));
        let tens = |value| source_range(Transform::Truncate(10), &PrimitiveType::Int, value, value);
        assert_eq!((tens(-10), tens(2_147_483_646)), (Some([-10, -1]), None));
    }

    #[test]
    fn a_union_covers_both_sides() {
        let bytes = |text: &str| Some(Scalar::Bytes(text.as_bytes().into()));
        let of = |lower, upper| ColumnStatistics { lower, upper, nulls: Some(1), ..ColumnStatistics::default() };
        let union = of(bytes("b"), bytes("ca")).union(of(bytes("ab"), bytes("c")));
        assert_eq!((union.lower, union.upper, union.nulls), (bytes("ab"), bytes("c"), Some(2)), "c covers cz");
        let only_nulls = ColumnStatistics { is_all_null: true, ..of(None, None) };
        let union = only_nulls.union(of(bytes("a"), bytes("b")));
        assert_eq!((union.upper, union.is_all_null), (bytes("b"), false));
        assert_eq!(of(bytes("a"), None).union(of(bytes("a"), bytes("b"))).upper, None);
    }

    #[test]
    fn doubtful_bounds_are_unknown() {
        let uuid = |byte| Datum::uuid(uuid::Uuid::from_bytes([byte; 16]));
        assert_eq!(bounds(&uuid(0x99), Some(&uuid(0x11)), false), (None, None));
        assert!(matches!(bounds(&uuid(0x11), Some(&uuid(0x99)), false), (Some(_), Some(_))));
        let floats = |has_no_nan| bounds(&Datum::double(1.0), Some(&Datum::double(2.0)), has_no_nan).1;
        assert_eq!((floats(false), floats(true)), (None, Some(Scalar::Float(2.0))));
    }
}
