//! Decodes manifest lists and manifests of any format version. A field that a version lacks gets its default, so the
//! files of a table remain readable after the table is upgraded. Spec, "Format version changes".

use std::collections::HashMap;
use std::sync::Arc;

use coldfront_core::checksum::{Proof, seal};
use iceberg::spec::{
    DataContentType, DataFileBuilder, Datum, FieldSummary, Literal, ManifestContentType, ManifestEntry, ManifestFile,
    ManifestStatus, NestedField, PartitionSpec, PrimitiveType, Schema, SchemaRef, Struct, StructType, Transform, Type,
};
use serde_json::{Value, json};

use super::avro::Decoder;
use super::avro::Token::{self, Branch, Bytes, Fixed, Items, Long, Null, Record};
use super::bounds::{self, Side};
use super::field::*;
use crate::error::{LakeError, Result};
use crate::metadata::unknown;

/// Format version 1 may omit the IDs of partition fields, which are then numbered from this value.
const FIRST_PARTITION_FIELD_ID: i32 = 1000;

type Tokens<'a> = &'a [(i32, Token<'a>)];

/// A manifest, with the values that its entries inherit from the manifest list filled in.
#[derive(Debug, Clone)]
pub struct ManifestContent {
    pub schema: SchemaRef,
    pub spec: PartitionSpec,
    /// The type of the partition tuples at the time the manifest was written.
    pub partition_type: StructType,
    pub entries: Vec<ManifestEntry>,
    /// Whether the file has bounds that other readers reject. They are widened or omitted in `entries`.
    pub has_invalid_bounds: bool,
    pub has_checksum: bool,
}

pub fn decode_list(url: &str, bytes: &[u8]) -> Result<Vec<ManifestFile>> {
    seal::verify(url, bytes)?;
    let manifests = Decoder::new(bytes).and_then(|decoder| decoder.records(list_entry));
    manifests.ok_or_else(|| LakeError::damaged(url, "it is not a valid manifest list"))
}

fn list_entry(tokens: &[(i32, Token<'_>)]) -> Option<ManifestFile> {
    let value = |id| tokens.iter().find(|(found, token)| *found == id && !matches!(token, Branch(_)));
    let long = |id| if let Some((_, Long(number))) = value(id) { Some(*number) } else { None };
    let bytes = |id| if let Some((_, Bytes(bytes))) = value(id) { Some(bytes.to_vec()) } else { None };
    let files = |id| u32::try_from(long(id)?).ok();
    let rows = |id| u64::try_from(long(id)?).ok();
    Some(ManifestFile {
        manifest_path: String::from_utf8(bytes(MANIFEST_PATH)?).ok()?,
        manifest_length: long(MANIFEST_LENGTH)?,
        partition_spec_id: long(PARTITION_SPEC_ID)?.try_into().ok()?,
        content: ManifestContentType::try_from(i32::try_from(long(MANIFEST_CONTENT).unwrap_or(0)).ok()?).ok()?,
        sequence_number: long(MANIFEST_SEQUENCE_NUMBER).unwrap_or(0),
        min_sequence_number: long(MIN_SEQUENCE_NUMBER).unwrap_or(0),
        added_snapshot_id: long(ADDED_SNAPSHOT_ID).unwrap_or(0),
        added_files_count: files(ADDED_FILES),
        existing_files_count: files(EXISTING_FILES),
        deleted_files_count: files(DELETED_FILES),
        added_rows_count: rows(ADDED_ROWS),
        existing_rows_count: rows(EXISTING_ROWS),
        deleted_rows_count: rows(DELETED_ROWS),
        partitions: summaries(tokens),
        key_metadata: bytes(MANIFEST_KEY_METADATA),
        first_row_id: rows(MANIFEST_FIRST_ROW_ID),
    })
}

fn summaries(tokens: Tokens<'_>) -> Option<Vec<FieldSummary>> {
    let mut summaries = Vec::new();
    for token in tokens {
        match *token {
            (PARTITIONS, Record) => summaries.push(FieldSummary { contains_null: true, ..FieldSummary::default() }),
            (PARTITIONS, Items(0)) => return Some(summaries),
            (CONTAINS_NULL, Fixed(value)) => summaries.last_mut()?.contains_null = value != [0],
            (CONTAINS_NAN, Fixed(value)) => summaries.last_mut()?.contains_nan = Some(value != [0]),
            (LOWER_BOUND, Bytes(value)) => summaries.last_mut()?.lower_bound = Some(value.to_vec().into()),
            (UPPER_BOUND, Bytes(value)) => summaries.last_mut()?.upper_bound = Some(value.to_vec().into()),
            _ => {}
        }
    }
    None
}

/// Decodes the manifest that `file` describes.
pub fn decode(file: &ManifestFile, bytes: &[u8]) -> Result<ManifestContent> {
    let proof = seal::verify(&file.manifest_path, bytes)?;
    let damaged = |cause| LakeError::damaged(&file.manifest_path, cause);
    let decoder = Decoder::new(bytes).ok_or_else(|| damaged("it is not a valid manifest"))?;
    let (schema, spec) = definition(&decoder)
        .map_err(|error| LakeError::metadata(format!("the schema in manifest {}", file.manifest_path))(error.into()))?;
    let mut content = ManifestContent::new(schema, &spec, file.partition_spec_id)
        .ok_or_else(|| damaged("the manifest has an invalid partition spec"))?;
    content.has_checksum = proof != Proof::Absent;
    let mut next_row_id = file.first_row_id.filter(|_| file.content == ManifestContentType::Data);
    let entries = decoder.records(|tokens| content.entry(tokens, file, &mut next_row_id));
    content.entries = entries.ok_or_else(|| damaged("the manifest has an invalid entry"))?;
    // An Avro file that is cut off at the end of a block is still well-formed.
    let listed = [file.added_files_count, file.existing_files_count, file.deleted_files_count];
    let listed: u64 = listed.into_iter().flatten().map(u64::from).sum();
    if (bytes.len() as i64) < file.manifest_length && (content.entries.len() as u64) < listed {
        return Err(damaged("the manifest is truncated"));
    }
    Ok(content)
}

/// Returns the schema and the partition fields of a manifest, without unknown types and transforms.
fn definition(decoder: &Decoder<'_>) -> serde_json::Result<(Schema, Value)> {
    let parse = |name: &str| serde_json::from_slice::<Value>(decoder.properties.get(name).copied().unwrap_or_default());
    let spec = parse("partition-spec").unwrap_or_default();
    let mut table = json!({"partition-spec": spec.get("fields").unwrap_or(&spec)});
    table["schema"] = parse("schema")?;
    unknown::reduce(&mut table, &[]);
    Ok((serde_json::from_value(table["schema"].take())?, table["partition-spec"].take()))
}

impl ManifestContent {
    fn new(schema: Schema, fields: &Value, spec_id: i32) -> Option<Self> {
        let mut fields = fields.as_array()?.clone();
        for (field, id) in fields.iter_mut().zip(FIRST_PARTITION_FIELD_ID..) {
            field.as_object_mut()?.entry("field-id").or_insert(id.into());
        }
        let spec: PartitionSpec = serde_json::from_value(json!({"spec-id": spec_id, "fields": fields})).ok()?;
        let fields = spec.fields().iter().map(|field| {
            let kind = match schema.field_by_id(field.source_id) {
                Some(source) => field.transform.result_type(&source.field_type).ok()?,
                // Without a source column, a writer can only store NULL or the result of a transform to integers.
                None => Type::Primitive(PrimitiveType::Int),
            };
            Some(Arc::new(NestedField::optional(field.field_id, &field.name, kind)))
        });
        let partition_type = StructType::new(fields.collect::<Option<_>>()?);
        Some(Self {
            schema: Arc::new(schema),
            spec,
            partition_type,
            entries: Vec::new(),
            has_invalid_bounds: false,
            has_checksum: false,
        })
    }

    fn entry(
        &mut self,
        tokens: Tokens<'_>,
        manifest: &ManifestFile,
        next_row_id: &mut Option<u64>,
    ) -> Option<ManifestEntry> {
        let (mut status, mut snapshot_id, mut sequence, mut file_sequence) = (None, None, None, None);
        let mut file = DataFileBuilder::default();
        file.content(DataContentType::Data).partition_spec_id(manifest.partition_spec_id);
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).ok();
        for field in tokens.chunk_by(|a, b| a.0 == b.0) {
            match *field.last()? {
                (STATUS, Long(value)) => status = ManifestStatus::try_from(i32::try_from(value).ok()?).ok(),
                (SNAPSHOT_ID, Long(value)) => snapshot_id = Some(value),
                (SEQUENCE_NUMBER, Long(value)) => sequence = Some(value),
                (FILE_SEQUENCE_NUMBER, Long(value)) => file_sequence = Some(value),
                (CONTENT, Long(value)) => _ = file.content(i32::try_from(value).ok()?.try_into().ok()?),
                (FILE_PATH, Bytes(value)) => _ = file.file_path(text(value)?),
                (FILE_FORMAT, Bytes(value)) => _ = file.file_format(text(value)?.parse().ok()?),
                (PARTITION, _) => _ = file.partition(self.partition(field)?),
                (RECORD_COUNT, Long(value)) => _ = file.record_count(value.try_into().ok()?),
                (FILE_SIZE, Long(value)) => _ = file.file_size_in_bytes(value.try_into().ok()?),
                (COLUMN_SIZES, _) => _ = file.column_sizes(counts(field)),
                (VALUE_COUNTS, _) => _ = file.value_counts(counts(field)),
                (NULL_VALUE_COUNTS, _) => _ = file.null_value_counts(counts(field)),
                (NAN_VALUE_COUNTS, _) => _ = file.nan_value_counts(counts(field)),
                (LOWER_BOUNDS, _) => _ = file.lower_bounds(self.bounds(field, Side::Lower)),
                (UPPER_BOUNDS, _) => _ = file.upper_bounds(self.bounds(field, Side::Upper)),
                (KEY_METADATA, Bytes(value)) => _ = file.key_metadata(Some(value.to_vec())),
                (SPLIT_OFFSETS, Items(_)) => _ = file.split_offsets(Some(integers(field)?)),
                (EQUALITY_IDS, Items(_)) => _ = file.equality_ids(Some(integers(field)?)),
                (SORT_ORDER_ID, Long(value)) => _ = file.sort_order_id(value.try_into().ok()?),
                (FIRST_ROW_ID, Long(value)) => _ = file.first_row_id(Some(value)),
                (REFERENCED_DATA_FILE, Bytes(value)) => _ = file.referenced_data_file(Some(text(value)?)),
                (CONTENT_OFFSET, Long(value)) => _ = file.content_offset(Some(value)),
                (CONTENT_SIZE, Long(value)) => _ = file.content_size_in_bytes(Some(value)),
                _ => {}
            }
        }
        // Spec, "Sequence Number Inheritance": added entries inherit, and so do all entries of format version 1.
        let inherits = status? == ManifestStatus::Added || manifest.sequence_number == 0;
        let inherited = inherits.then_some(manifest.sequence_number);
        let mut data_file = file.build().ok()?;
        // Spec, "First Row ID Inheritance".
        if let (Some(next), None) = (next_row_id, data_file.first_row_id())
            && status? != ManifestStatus::Deleted
        {
            data_file = file.first_row_id(Some(*next as i64)).build().ok()?;
            *next = next.checked_add(data_file.record_count())?;
        }
        Some(ManifestEntry {
            status: status?,
            snapshot_id: snapshot_id.or(Some(manifest.added_snapshot_id)),
            sequence_number: sequence.or(inherited),
            file_sequence_number: file_sequence.or(inherited),
            data_file,
        })
    }

    fn partition(&self, tokens: Tokens<'_>) -> Option<Struct> {
        let mut values = values(tokens);
        let fields = self.partition_type.fields().iter().zip(self.spec.fields());
        let fields = fields.map(|(field, term)| match values.next()? {
            Null => Some(None),
            // The value may have any type, and serves only to match delete files with data files.
            Bytes(value) | Fixed(value) if term.transform == Transform::Unknown && str::from_utf8(value).is_err() => {
                Some(Some(Literal::string(value.escape_ascii())))
            }
            value => partition_value(value, field.field_type.as_primitive_type()?).map(Some),
        });
        fields.collect()
    }

    /// Omits the bounds of columns that are not in the manifest's schema, because their type is unknown.
    fn bounds(&mut self, tokens: Tokens<'_>, side: Side) -> HashMap<i32, Datum> {
        let bounds = map_entries(tokens).filter_map(|(id, value)| {
            let Bytes(value) = value else { return None };
            let kind = match id {
                DELETE_FILE_PATH => &PrimitiveType::String,
                DELETE_POSITION => &PrimitiveType::Long,
                _ => self.schema.field_by_id(id)?.field_type.as_primitive_type()?,
            };
            let bound = bounds::decode(value, kind, side);
            self.has_invalid_bounds |= bound.is_err();
            Some((id, bound.map_or_else(|substitute| substitute, Some)?))
        });
        bounds.collect()
    }
}

fn partition_value(value: Token<'_>, kind: &PrimitiveType) -> Option<Literal> {
    use PrimitiveType as P;
    match (value, kind) {
        (Long(value), P::Int | P::Date) => Some(Literal::int(i32::try_from(value).ok()?)),
        (Long(value), P::Long | P::Time | P::Timestamp | P::Timestamptz | P::TimestampNs | P::TimestamptzNs) => {
            Some(Literal::long(value))
        }
        // The `iceberg` crate types the result of an unknown transform as a string.
        (Long(value), P::String) => Some(Literal::string(value)),
        // Some writers use Avro's textual UUID type.
        (Bytes(text), P::Uuid) if text.len() != 16 => Some(Literal::uuid(uuid::Uuid::try_parse_ascii(text).ok()?)),
        (Bytes(value) | Fixed(value), _) => Some(Datum::try_from_bytes(value, kind.clone()).ok()?.into()),
        _ => None,
    }
}

fn values(tokens: Tokens<'_>) -> impl Iterator<Item = Token<'_>> {
    tokens.iter().map(|(_, token)| *token).filter(|token| !matches!(token, Record | Branch(_) | Items(_)))
}

fn map_entries(tokens: Tokens<'_>) -> impl Iterator<Item = (i32, Token<'_>)> {
    let mut values = values(tokens);
    std::iter::from_fn(move || Some((integer(values.next()?)?, values.next()?)))
}

fn counts(tokens: Tokens<'_>) -> HashMap<i32, u64> {
    map_entries(tokens).filter_map(|(id, count)| Some((id, integer(count)?))).collect()
}

fn integers<T: TryFrom<i64>>(tokens: Tokens<'_>) -> Option<Vec<T>> {
    values(tokens).map(integer).collect()
}

fn integer<T: TryFrom<i64>>(token: Token<'_>) -> Option<T> {
    if let Long(value) = token { value.try_into().ok() } else { None }
}
