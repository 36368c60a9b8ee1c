//! Recognizes the invalid manifests that DuckDB wrote for releases before 0.3.0. Rewriting a manifest repairs it.
//!
//! Their string bounds can end in the middle of a character, which makes other engines fail. Their partition summaries
//! have no bounds for some types, which other engines take to mean that all values are NULL, so they skip the files.

use iceberg::spec::{FieldSummary, ManifestEntry, ManifestFile, PrimitiveType};

use super::bounds::{self, Side};
use super::decode::ManifestContent;
use super::encode::partition_summaries;
use crate::order::OrderKey;

pub fn needs_repair(file: &ManifestFile, mut content: ManifestContent) -> bool {
    content.entries.retain(ManifestEntry::is_alive);
    let actual = partition_summaries(&content.partition_type, &content.entries);
    // The specification lets a writer omit the summaries, but Trino's metadata tables then fail.
    let Some(recorded) = file.partitions.as_ref().filter(|recorded| recorded.len() == actual.len()) else {
        return true;
    };
    let kinds = content.partition_type.fields().iter().filter_map(|field| field.field_type.as_primitive_type());
    content.has_invalid_bounds
        || !recorded.iter().zip(&actual).zip(kinds).all(|((recorded, actual), kind)| covers(recorded, actual, kind))
}

fn covers(recorded: &FieldSummary, actual: &FieldSummary, kind: &PrimitiveType) -> bool {
    let range = |summary: &FieldSummary| {
        let key = |bound: &[u8], side| Some(OrderKey::of(bounds::decode(bound, kind, side).ok()?.literal()));
        key(summary.lower_bound.as_ref()?, Side::Lower).zip(key(summary.upper_bound.as_ref()?, Side::Upper))
    };
    // Iceberg for Java orders UUIDs as signed numbers, so its valid summaries would look too narrow.
    let covers_values = range(actual).is_none_or(|(min, max)| {
        range(recorded).is_some_and(|(lower, upper)| *kind == PrimitiveType::Uuid || (lower <= min && max <= upper))
    });
    let hides_nan = (recorded.contains_nan, actual.contains_nan) == (Some(false), Some(true));
    covers_values && !hides_nan && (recorded.contains_null || !actual.contains_null)
}
