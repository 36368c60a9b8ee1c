//! Encodes manifests and manifest lists, with the fields in the order of `schema.rs`. The format version is 3 if the
//! snapshot has row IDs, and otherwise 2.

use std::collections::HashMap;

use bytes::Bytes;
use iceberg::spec::{
    DataFile, FieldSummary, Literal, ManifestContentType, ManifestEntry, ManifestFile, ManifestStatus, PartitionSpec,
    PrimitiveLiteral, PrimitiveType, SchemaRef, Snapshot, StructType,
};

use super::avro::{Encoder, Token, put_bytes, put_long};
use super::{bounds, schema};
use crate::error::{LakeError, Result};
use crate::order::OrderKey;

/// What all entries of a manifest have in common.
#[derive(Clone)]
pub struct Layout {
    pub content: ManifestContentType,
    pub schema: SchemaRef,
    pub spec: PartitionSpec,
    pub partition_type: StructType,
    /// Whether the sort order IDs of the files are known to be the table's. Otherwise they are omitted.
    pub has_sort_orders: bool,
}

/// Encodes a manifest that `snapshot` adds, and returns it with its entry for the manifest list.
pub fn encode(
    url: &str,
    snapshot: &Snapshot,
    layout: &Layout,
    entries: &[ManifestEntry],
) -> Result<(Bytes, ManifestFile)> {
    let bytes = manifest(url, layout, entries, snapshot.first_row_id().is_some()).ok_or_else(|| {
        LakeError::Refused(format!("could not write manifest {url}: a partition value does not fit its type"))
    })?;
    let with = |status| entries.iter().filter(move |entry| entry.status == status);
    let files = |status| Some(with(status).count() as u32);
    let rows = |status| Some(with(status).map(ManifestEntry::record_count).sum());
    let sequences = entries.iter().filter(|entry| entry.is_alive()).filter_map(|entry| entry.sequence_number);
    let file = ManifestFile {
        manifest_path: url.to_owned(),
        manifest_length: bytes.len() as i64,
        partition_spec_id: layout.spec.spec_id(),
        content: layout.content,
        sequence_number: snapshot.sequence_number(),
        min_sequence_number: sequences.min().unwrap_or(snapshot.sequence_number()),
        added_snapshot_id: snapshot.snapshot_id(),
        added_files_count: files(ManifestStatus::Added),
        existing_files_count: files(ManifestStatus::Existing),
        deleted_files_count: files(ManifestStatus::Deleted),
        added_rows_count: rows(ManifestStatus::Added),
        existing_rows_count: rows(ManifestStatus::Existing),
        deleted_rows_count: rows(ManifestStatus::Deleted),
        partitions: Some(partition_summaries(&layout.partition_type, entries)),
        key_metadata: None,
        first_row_id: None,
    };
    Ok((bytes.into(), file))
}

/// Summarizes each partition field over the entries of a manifest. Spec, "Manifest Lists", `field_summary`.
pub fn partition_summaries(partition_type: &StructType, entries: &[ManifestEntry]) -> Vec<FieldSummary> {
    let summarize = |index| {
        let values = entries.iter().filter_map(|entry| match entry.data_file.partition().iter().nth(index)?? {
            Literal::Primitive(value) => Some(value),
            _ => None,
        });
        let (nans, ordered): (Vec<_>, Vec<_>) = values.partition(|value| value.is_nan());
        let bound = |value: Option<&&PrimitiveLiteral>| Some(bounds::encode(value?)?.into());
        FieldSummary {
            contains_null: nans.len() + ordered.len() < entries.len(),
            contains_nan: Some(!nans.is_empty()),
            lower_bound: bound(ordered.iter().min_by_key(|value| OrderKey::of(value))),
            upper_bound: bound(ordered.iter().max_by_key(|value| OrderKey::of(value))),
        }
    };
    (0..partition_type.fields().len()).map(summarize).collect()
}

fn manifest(url: &str, layout: &Layout, entries: &[ManifestEntry], is_v3: bool) -> Option<Vec<u8>> {
    let properties = [
        ("schema", serde_json::to_string(&*layout.schema).ok()?),
        ("schema-id", layout.schema.schema_id().to_string()),
        ("partition-spec", serde_json::to_string(layout.spec.fields()).ok()?),
        ("partition-spec-id", layout.spec.spec_id().to_string()),
        ("format-version", if is_v3 { "3" } else { "2" }.to_owned()),
        ("content", layout.content.to_string()),
    ];
    Encoder::new(&schema::manifest(&layout.partition_type, is_v3)?, &properties).file(url, entries, |entry, out| {
        put_long(out, entry.status as i64);
        for number in [entry.snapshot_id, entry.sequence_number, entry.file_sequence_number] {
            put_optional(out, number.map(Token::Long));
        }
        let file = &entry.data_file;
        put_file(out, file, layout)?;
        if is_v3 {
            // An added file inherits new row IDs from the manifest list.
            let first_row_id = file.first_row_id().filter(|_| entry.status != ManifestStatus::Added);
            for number in [first_row_id, file.content_offset(), file.content_size_in_bytes()] {
                put_optional(out, number.map(Token::Long));
            }
        }
        Some(())
    })
}

fn put_file(out: &mut Vec<u8>, file: &DataFile, layout: &Layout) -> Option<()> {
    put_long(out, file.content_type() as i64);
    put_bytes(out, file.file_path().as_bytes());
    put_bytes(out, file.file_format().to_string().to_ascii_uppercase().as_bytes());
    let mut values = file.partition().iter();
    for field in layout.partition_type.fields() {
        let value = values.next()?;
        put_long(out, value.is_some().into());
        if let Some(value) = value {
            put_partition_value(out, &value.as_primitive_literal()?, field.field_type.as_primitive_type()?)?;
        }
    }
    put_long(out, file.record_count() as i64);
    put_long(out, file.file_size_in_bytes() as i64);
    for counts in [file.column_sizes(), file.value_counts(), file.null_value_counts(), file.nan_value_counts()] {
        put_map(out, counts, |count| Some(*count as i64), |out, count| put_long(out, *count));
    }
    for side in [file.lower_bounds(), file.upper_bounds()] {
        put_map(out, side, |bound| bounds::encode(bound.literal()), |out, bound| put_bytes(out, bound));
    }
    put_optional(out, file.key_metadata().map(Token::Bytes));
    put_list(out, file.split_offsets(), |out, offset| put_long(out, *offset));
    put_list(out, file.equality_ids().as_deref(), |out, id| put_long(out, (*id).into()));
    put_optional(out, file.sort_order_id().filter(|_| layout.has_sort_orders).map(|id| Token::Long(id.into())));
    put_optional(out, file.referenced_data_file().as_ref().map(|path| Token::Bytes(path.as_bytes())));
    Some(())
}

/// Also accepts a value from before its column was promoted.
fn put_partition_value(out: &mut Vec<u8>, value: &PrimitiveLiteral, kind: &PrimitiveType) -> Option<()> {
    use {PrimitiveLiteral as L, PrimitiveType as P};
    match (value, kind) {
        (L::Int(value), P::Int | P::Date | P::Long) => put_long(out, (*value).into()),
        (L::Float(value), P::Double) => out.extend(f64::from(value.0).to_le_bytes()),
        _ if !kind.compatible(value) => return None,
        (L::Long(value), _) => put_long(out, *value),
        (L::Int128(number), P::Decimal { precision, .. }) => {
            let size = schema::decimal_bytes(*precision)?;
            (bounds::encode(value)?.len() <= size).then_some(())?;
            out.extend_from_slice(&number.to_be_bytes()[16 - size..]);
        }
        (L::Binary(value), P::Fixed(size)) if value.len() as u64 != *size => return None,
        (_, P::String | P::Binary) => put_bytes(out, &bounds::encode(value)?),
        _ => out.extend(bounds::encode(value)?),
    }
    Some(())
}

/// Encodes the manifest list of a snapshot. Every manifest must have its counts.
pub fn encode_list(snapshot: &Snapshot, manifests: &[ManifestFile]) -> Result<Bytes> {
    let is_v3 = snapshot.first_row_id().is_some();
    let mut properties = vec![
        ("snapshot-id", snapshot.snapshot_id().to_string()),
        ("parent-snapshot-id", snapshot.parent_snapshot_id().map_or("null".to_owned(), |id| id.to_string())),
        ("sequence-number", snapshot.sequence_number().to_string()),
        ("format-version", if is_v3 { "3" } else { "2" }.to_owned()),
    ];
    properties.extend(snapshot.first_row_id().map(|id| ("first-row-id", id.to_string())));
    let schema = if is_v3 { &schema::MANIFEST_LIST_V3 } else { &schema::MANIFEST_LIST };
    let bytes = Encoder::new(schema, &properties).file(snapshot.manifest_list(), manifests, |manifest, out| {
        put_bytes(out, manifest.manifest_path.as_bytes());
        let numbers = [
            manifest.manifest_length,
            manifest.partition_spec_id.into(),
            manifest.content as i64,
            manifest.sequence_number,
            manifest.min_sequence_number,
            manifest.added_snapshot_id,
            manifest.added_files_count?.into(),
            manifest.existing_files_count?.into(),
            manifest.deleted_files_count?.into(),
            manifest.added_rows_count? as i64,
            manifest.existing_rows_count? as i64,
            manifest.deleted_rows_count? as i64,
        ];
        numbers.into_iter().for_each(|number| put_long(out, number));
        put_list(out, manifest.partitions.as_deref(), |out, summary| {
            out.push(summary.contains_null.into());
            put_optional(out, summary.contains_nan.map(|has_nan| Token::Fixed(if has_nan { &[1] } else { &[0] })));
            for bound in [&summary.lower_bound, &summary.upper_bound] {
                put_optional(out, bound.as_ref().map(|bound| Token::Bytes(bound)));
            }
        });
        put_optional(out, manifest.key_metadata.as_deref().map(Token::Bytes));
        if is_v3 {
            put_optional(out, manifest.first_row_id.map(|id| Token::Long(id as i64)));
        }
        Some(())
    });
    bytes.map(Bytes::from).ok_or_else(|| {
        LakeError::Refused(format!("could not write {}: a manifest has no file counts", snapshot.manifest_list()))
    })
}

fn put_optional(out: &mut Vec<u8>, value: Option<Token<'_>>) {
    put_long(out, value.is_some().into());
    value.unwrap_or(Token::Null).encode(out);
}

fn put_list<T>(out: &mut Vec<u8>, items: Option<&[T]>, put: impl Fn(&mut Vec<u8>, &T)) {
    put_optional(out, items.map(|items| Token::Items(items.len() as i64)));
    if let Some(items @ [_, ..]) = items {
        items.iter().for_each(|item| put(out, item));
        put_long(out, 0);
    }
}

fn put_map<T, U>(
    out: &mut Vec<u8>,
    map: &HashMap<i32, T>,
    convert: impl Fn(&T) -> Option<U>,
    put: impl Fn(&mut Vec<u8>, &U),
) {
    let mut entries: Vec<_> = map.iter().filter_map(|(id, value)| Some((*id, convert(value)?))).collect();
    entries.sort_unstable_by_key(|(id, _)| *id);
    put_list(out, Some(&entries), |out, (id, value)| {
        put_long(out, (*id).into());
        put(out, value);
    });
}
