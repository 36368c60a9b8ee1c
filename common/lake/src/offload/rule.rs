//! Applies a table's [`Rule`] to its data files.

use std::path::Path;

use coldfront_core::offload::{Age, Rule};
use coldfront_core::warehouse::{self, stub_file};
use futures::TryStreamExt;
use iceberg::spec::{DataContentType, DataFile, PrimitiveLiteral, PrimitiveType, TableMetadata};

use super::retention::DAY_MS;
use crate::error::Result;
use crate::metadata::{FullSchema, columns, conversions, now_ms};
use crate::read::Reader;
use crate::store::{Stores, object_url};

/// A data file of the current snapshot that lies in the warehouse.
pub struct Placement {
    /// The path that the file has on this server.
    pub path: String,
    pub bytes: u64,
    pub is_offloaded: bool,
    /// Whether the rule wants the file in its bucket.
    pub is_selected: bool,
}

pub async fn current_files(
    stores: &Stores,
    reader: &Reader,
    metadata: &TableMetadata,
    rule: Option<&Rule>,
) -> Result<Vec<Placement>> {
    let (mut manifests, mut files) = (reader.each_manifest(reader.current_manifests(metadata).await?), Vec::new());
    while let Some((_, content)) = manifests.try_next().await? {
        let entries = content.entries.iter().filter(|entry| entry.is_alive());
        for file in entries.map(|entry| &entry.data_file).filter(|it| it.content_type() == DataContentType::Data) {
            let url = object_url::resolve(&stores.lake, file.file_path());
            let name = warehouse::name_below(&url, &stores.lake.warehouse);
            let Some(name) = name.filter(|name| warehouse::redo::is_valid_name(name)) else { continue };
            let path = object_url::join(&stores.lake.warehouse, name);
            let is_offloaded = stub_file::is_offloaded(Path::new(&path));
            let is_selected = rule.is_some_and(|rule| is_selected(rule, metadata, file));
            files.push(Placement { path, bytes: file.file_size_in_bytes(), is_offloaded, is_selected });
        }
    }
    Ok(files)
}

/// Whether a file belongs in the bucket. Delete files never do, because a relocation has to rewrite them.
pub fn is_selected(rule: &Rule, metadata: &TableMetadata, file: &DataFile) -> bool {
    file.content_type() == DataContentType::Data
        && stub_file::name_for(file.file_path()).is_some()
        && file.file_size_in_bytes() >= rule.min_bytes
        && rule
            .age
            .as_ref()
            .is_none_or(|age| has_old_rows(age, metadata, file).unwrap_or_else(|| written_at_ms(file) < age.before_ms))
}

/// Returns `None` unless the file has an upper bound for the time column.
fn has_old_rows(age: &Age, metadata: &TableMetadata, file: &DataFile) -> Option<bool> {
    let id = time_column(age, metadata)?;
    let mut ids = std::iter::once(id).chain(conversions::former_ids(metadata, id));
    let (upper, key) = (ids.find_map(|id| file.upper_bounds().get(&id))?, age.key.as_deref());
    match (upper.data_type(), upper.literal()) {
        (PrimitiveType::Date, PrimitiveLiteral::Int(day)) => Some((i64::from(*day) + 1) * DAY_MS <= age.before_ms),
        (kind, PrimitiveLiteral::Long(micros)) if is_time(kind) => Some(micros.div_euclid(1000) < age.before_ms),
        (_, PrimitiveLiteral::Int(upper)) => Some(i64::from(*upper) < key?.parse().ok()?),
        (_, PrimitiveLiteral::Long(upper)) => Some(*upper < key?.parse().ok()?),
        (_, PrimitiveLiteral::Double(upper)) => Some(upper.0 < key?.parse().ok()?),
        (PrimitiveType::Uuid, PrimitiveLiteral::UInt128(upper)) => {
            Some(*upper < uuid::Uuid::parse_str(key?).ok()?.as_u128())
        }
        _ => None,
    }
}

fn is_time(kind: &PrimitiveType) -> bool {
    matches!(kind, PrimitiveType::Date | PrimitiveType::Timestamp | PrimitiveType::Timestamptz)
}

/// An Iceberg table has no lifecycle, so the first date or timestamp by which it is partitioned or sorted is taken.
fn time_column(age: &Age, metadata: &TableMetadata) -> Option<i32> {
    let schema = metadata.full_schema();
    if let Some(column) = &age.column {
        return columns::field_of(&schema, column).map(|field| field.id);
    }
    let partitions = metadata.default_partition_spec().fields().iter().map(|field| field.source_id);
    let keys = partitions.chain(metadata.default_sort_order().fields.iter().map(|field| field.source_id));
    keys.map(|id| conversions::represented_id(metadata, id))
        .find(|id| schema.field_by_id(*id).and_then(|field| field.field_type.as_primitive_type()).is_some_and(is_time))
}

fn written_at_ms(file: &DataFile) -> i64 {
    let modified = warehouse::local_path(file.file_path()).and_then(|path| Path::new(path).metadata().ok());
    let time = modified.and_then(|found| found.modified().ok()).map(chrono::DateTime::<chrono::Utc>::from);
    time.map_or_else(now_ms, |time| time.timestamp_millis())
}
