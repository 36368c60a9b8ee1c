//! Decides from statistics whether a file can contain rows that pass a scan's filters, and whether all of its rows do.

use std::cmp::Ordering::{self, Equal, Greater, Less};

use coldfront_lake::metadata::{FullSchema, conversions};
use iceberg::spec::{Datum, PrimitiveType, TableMetadata, Transform};
use iceberg::transform::create_transform_function;

use super::data_file::DataFile;
use super::manifest::{Outline, hash_of};
use super::statistics::{ColumnStatistics, Statistics, scalar};
use crate::duckdb::table_scan::{Comparison, Filter, Scalar, Target};

/// The current boundaries of a scan's top-N filters. A boundary is unknown until N rows have been found.
pub type Boundaries<'a> = &'a [Option<Scalar>];

/// A filter on one column.
pub struct Predicate {
    pub field_id: i32,
    pub filter: Filter,
    /// The only values that can pass, if the filter lists them.
    pub values: Option<Vec<Scalar>>,
    /// For each bucket count that the column is partitioned by, the sorted buckets of `values`.
    buckets: Vec<(u32, Vec<i128>)>,
}

#[derive(Default)]
pub struct Predicates {
    pub columns: Vec<Predicate>,
    file_name: Vec<Filter>,
    /// The hashes of the only paths that can pass, if a filter lists them.
    paths: Option<Vec<u64>>,
    /// There are more filters, for which statistics are of no use.
    has_others: bool,
}

impl Predicates {
    pub fn new(metadata: &TableMetadata, filters: Vec<(Target, Filter)>) -> Self {
        let mut predicates = Self::default();
        for (target, filter) in filters {
            match target {
                Target::FileName => {
                    let hash = |value: Scalar| if let Scalar::Bytes(path) = value { Some(hash_of(path)) } else { None };
                    let listed = listed_values(&filter).and_then(|values| values.into_iter().map(hash).collect());
                    predicates.paths = predicates.paths.or(listed);
                    predicates.file_name.push(filter);
                }
                Target::Column(position) if let Some((field_id, kind)) = comparable_field(metadata, position) => {
                    let values = listed_values(&filter);
                    let buckets =
                        values.as_ref().map_or(Vec::new(), |values| buckets(metadata, field_id, &kind, values));
                    predicates.columns.push(Predicate { field_id, filter, values, buckets });
                }
                _ => predicates.has_others = true,
            }
        }
        predicates
    }

    pub fn may_match(&self, statistics: &Statistics, boundaries: Boundaries<'_>) -> bool {
        self.columns.iter().all(|predicate| {
            let column = statistics.column(predicate.field_id);
            column.is_none_or(|column| may_match(&predicate.filter, &column, boundaries))
                && predicate.may_be_in_buckets(statistics)
        })
    }

    pub fn may_match_manifest(&self, outline: &Outline) -> bool {
        self.may_match(&outline.statistics, &[])
            && self.paths.as_ref().is_none_or(|paths| paths.iter().any(|path| outline.may_have(*path)))
    }

    pub fn may_match_file(&self, file: &DataFile, boundaries: Boundaries<'_>) -> bool {
        let name = || {
            let name = Some(Scalar::Bytes(file.url.as_bytes().into()));
            ColumnStatistics { lower: name.clone(), upper: name, nulls: Some(0), is_all_null: false, is_constant: true }
        };
        self.may_match(&file.statistics, boundaries)
            && self.file_name.iter().all(|filter| may_match(filter, &name(), boundaries))
    }

    pub fn all_match(&self, statistics: &Statistics) -> bool {
        !self.has_others
            && self.file_name.is_empty()
            && self.columns.iter().all(|predicate| predicate.all_match(statistics))
    }

    /// Whether all rows pass the filters on one field, which must be a [`comparable_field`].
    pub fn all_match_on(&self, field_id: i32, statistics: &Statistics) -> bool {
        let mut on_field = self.columns.iter().filter(|predicate| predicate.field_id == field_id);
        on_field.all(|predicate| predicate.all_match(statistics))
    }

    /// Returns the field by which a top-N sorts, and whether it wants the largest values.
    pub fn top_n(&self) -> Option<(i32, bool)> {
        fn direction(filter: &Filter) -> Option<bool> {
            match filter {
                Filter::TopN(wanted, _) => Some(matches!(wanted, Comparison::Greater | Comparison::GreaterOrEqual)),
                Filter::And(children) | Filter::Or(children) => children.iter().find_map(direction),
                _ => None,
            }
        }
        self.columns.iter().find_map(|predicate| Some((predicate.field_id, direction(&predicate.filter)?)))
    }
}

impl Predicate {
    fn all_match(&self, statistics: &Statistics) -> bool {
        statistics.column(self.field_id).is_some_and(|column| all_match(&self.filter, &column))
    }

    fn may_be_in_buckets(&self, statistics: &Statistics) -> bool {
        self.buckets.iter().all(|(count, wanted)| {
            let mut stored = statistics.buckets.iter().filter(|of| (of.field_id, of.count) == (self.field_id, *count));
            stored.all(|stored| {
                let first = wanted.get(wanted.partition_point(|bucket| bucket < stored.range.start()));
                first.is_some_and(|bucket| stored.range.contains(bucket))
            })
        })
    }
}

/// Returns the ID under which a top-level column has its statistics, and its type, if they can be compared with values of
/// that type.
pub fn comparable_field(metadata: &TableMetadata, position: usize) -> Option<(i32, PrimitiveType)> {
    let schema = metadata.full_schema();
    let field = schema.as_struct().fields().get(position)?;
    let kind = field.field_type.as_primitive_type()?;
    // The promotion of a date to a timestamp is the only one that changes the unit.
    let mut versions = metadata.schemas_iter().filter_map(|schema| schema.field_by_id(field.id));
    let was_date = versions.any(|version| version.field_type.as_primitive_type() == Some(&PrimitiveType::Date));
    (!was_date || *kind == PrimitiveType::Date).then(|| (conversions::ordering_id(metadata, field), kind.clone()))
}

fn listed_values(filter: &Filter) -> Option<Vec<Scalar>> {
    match filter {
        Filter::In(values) => Some(values.clone()),
        Filter::And(children) => children.iter().filter_map(listed_values).min_by_key(Vec::len),
        Filter::Or(children) => children.iter().map(listed_values).collect::<Option<Vec<_>>>().map(|all| all.concat()),
        _ => None,
    }
}

fn buckets(metadata: &TableMetadata, field_id: i32, kind: &PrimitiveType, values: &[Scalar]) -> Vec<(u32, Vec<i128>)> {
    let fields = metadata.partition_specs_iter().flat_map(|spec| spec.fields());
    let of_field = |transform: &Transform| {
        let Transform::Bucket(count @ 1..) = transform else { return None };
        let function = create_transform_function(transform).ok()?;
        let mut buckets = Vec::new();
        for value in values {
            for datum in hashed_forms(kind, value)? {
                let Scalar::Integer(bucket) = scalar(function.transform_literal(&datum).ok()??.literal())? else {
                    return None;
                };
                buckets.push(bucket);
            }
        }
        buckets.sort_unstable();
        Some((*count, buckets))
    };
    fields.filter(|field| field.source_id == field_id).filter_map(|field| of_field(&field.transform)).collect()
}

/// Returns what writers hash for a value. See Appendix B of the table specification.
fn hashed_forms(kind: &PrimitiveType, value: &Scalar) -> Option<Vec<Datum>> {
    use PrimitiveType::{Date, Decimal, Int, Long, Time, Timestamp, Timestamptz, Uuid};
    Some(match (kind, value) {
        (Int | Long | Date | Time | Timestamp | Timestamptz, Scalar::Integer(n)) => vec![Datum::long(*n as i64)],
        // DuckDB hashes a UUID with its first bit inverted.
        (Uuid, Scalar::Integer(n)) => vec![Datum::binary(Scalar::uuid_bytes(*n)), Datum::binary(n.to_be_bytes())],
        (Decimal { .. }, Scalar::Integer(n)) => {
            let sign_bytes = (n.leading_zeros().max(n.leading_ones()) - 1) / 8;
            vec![Datum::binary(n.to_be_bytes().into_iter().skip(sign_bytes as usize))]
        }
        (_, Scalar::Bytes(bytes)) => vec![Datum::binary(bytes.iter().copied())],
        _ => return None,
    })
}

/// Compares the lower bound with a value.
fn lower(column: &ColumnStatistics, value: &Scalar) -> Option<Ordering> {
    column.lower.as_ref()?.partial_cmp(value)
}

/// Compares the upper bound with a value.
fn upper(column: &ColumnStatistics, value: &Scalar) -> Option<Ordering> {
    match (column.upper.as_ref()?, value) {
        (Scalar::Bytes(bound), Scalar::Bytes(value)) if !column.is_constant && value.starts_with(bound) => {
            Some(Greater)
        }
        (bound, _) => bound.partial_cmp(value),
    }
}

fn may_compare(column: &ColumnStatistics, comparison: Comparison, value: &Scalar) -> bool {
    match comparison {
        Comparison::NotEqual => lower(column, value) != Some(Equal) || upper(column, value) != Some(Equal),
        Comparison::Less => lower(column, value).is_none_or(Ordering::is_lt),
        Comparison::LessOrEqual => lower(column, value) != Some(Greater),
        Comparison::Greater => upper(column, value).is_none_or(Ordering::is_gt),
        Comparison::GreaterOrEqual => upper(column, value) != Some(Less),
    }
}

/// Returns the first of the sorted values that lies within the bounds.
fn first_within<'a>(column: &ColumnStatistics, values: &'a [Scalar]) -> Option<&'a Scalar> {
    let first = values.get(values.partition_point(|value| lower(column, value) == Some(Greater)));
    first.filter(|value| upper(column, value) != Some(Less))
}

pub fn may_match(filter: &Filter, column: &ColumnStatistics, boundaries: Boundaries<'_>) -> bool {
    match filter {
        Filter::Compare(comparison, value) => !column.is_all_null && may_compare(column, *comparison, value),
        Filter::In(values) => !column.is_all_null && first_within(column, values).is_some(),
        Filter::IsNull => column.nulls != Some(0),
        Filter::IsNotNull => !column.is_all_null,
        Filter::And(children) => children.iter().all(|child| may_match(child, column, boundaries)),
        Filter::Or(children) => children.iter().any(|child| may_match(child, column, boundaries)),
        Filter::TopN(comparison, position) => match boundaries.get(*position) {
            Some(Some(boundary)) => !column.is_all_null && may_compare(column, *comparison, boundary),
            _ => true,
        },
        Filter::Unknown => true,
    }
}

pub fn all_match(filter: &Filter, column: &ColumnStatistics) -> bool {
    let never = |comparison, value| !may_compare(column, comparison, value);
    match filter {
        Filter::And(children) => children.iter().all(|child| all_match(child, column)),
        Filter::Or(children) => children.iter().any(|child| all_match(child, column)),
        Filter::IsNull => column.is_all_null,
        Filter::TopN(..) | Filter::Unknown => false,
        _ if column.nulls != Some(0) => false,
        Filter::IsNotNull => true,
        Filter::In(values) => first_within(column, values).is_some_and(|value| never(Comparison::NotEqual, value)),
        Filter::Compare(Comparison::NotEqual, value) => first_within(column, std::slice::from_ref(value)).is_none(),
        Filter::Compare(Comparison::Less, value) => never(Comparison::GreaterOrEqual, value),
        Filter::Compare(Comparison::LessOrEqual, value) => never(Comparison::Greater, value),
        Filter::Compare(Comparison::Greater, value) => never(Comparison::LessOrEqual, value),
        Filter::Compare(Comparison::GreaterOrEqual, value) => never(Comparison::Less, value),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn between(lower: Scalar, upper: Scalar) -> ColumnStatistics {
        ColumnStatistics { lower: Some(lower), upper: Some(upper), nulls: Some(0), ..ColumnStatistics::default() }
    }

    #[test]
    fn decisions_on_integers_agree_with_the_rows() {
        for (low, high, constant) in (0..64).map(|n| (n % 4, n % 4 + n / 4 % 4, n / 16 + 1)) {
            let compare = |comparison| Filter::Compare(comparison, Scalar::Integer(constant));
            let cases = [
                (Filter::In(vec![Scalar::Integer(constant)]), Ordering::is_eq as fn(_) -> _),
                (compare(Comparison::NotEqual), Ordering::is_ne),
                (compare(Comparison::Less), Ordering::is_lt),
                (compare(Comparison::LessOrEqual), Ordering::is_le),
                (compare(Comparison::Greater), Ordering::is_gt),
                (compare(Comparison::GreaterOrEqual), Ordering::is_ge),
            ];
            let column = between(Scalar::Integer(low), Scalar::Integer(high));
            for (filter, holds) in cases {
                let passes = |row: i128| holds(row.cmp(&constant));
                assert_eq!(may_match(&filter, &column, &[]), (low..=high).any(passes), "{filter:?} {column:?}");
                assert_eq!(all_match(&filter, &column), (low..=high).all(passes), "{filter:?} {column:?}");
                assert!(!all_match(&filter, &ColumnStatistics { nulls: None, ..column.clone() }));
                assert!(may_match(&filter, &ColumnStatistics::default(), &[]));
            }
        }
    }

    #[test]
    fn an_upper_bound_of_bytes_may_be_truncated() {
        let bytes = |text: &str| Scalar::Bytes(text.as_bytes().into());
        let column = between(bytes("abc"), bytes("abc"));
        let found = ["ab", "abc", "abcdef", "abd"].map(|text| may_match(&Filter::In(vec![bytes(text)]), &column, &[]));
        assert_eq!(found, [false, true, true, false]);
        assert!(may_match(&Filter::Compare(Comparison::Greater, bytes("abcz")), &column, &[]));
        assert!(!all_match(&Filter::In(vec![bytes("abc")]), &column));
    }
}
