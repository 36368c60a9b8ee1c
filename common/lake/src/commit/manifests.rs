//! Distributes the entries of a new snapshot over manifests. Spec, "Manifests": a manifest has one partition spec, and
//! holds either data files or delete files.

use iceberg::spec::{
    DataContentType, ManifestContentType, ManifestEntry, ManifestFile, ManifestStatus, NestedField, StructType,
    TableMetadata,
};

use crate::error::{LakeError, Result};
use crate::manifest::{Layout, ManifestContent, file_count};
use crate::metadata::{NewFile, moved_specs};
use crate::order::OrderKey;
use crate::partition_schema::{equivalent_spec, schema_of};

const TARGET_SIZE_PROPERTY: &str = "commit.manifest.target-size-bytes";
const DEFAULT_TARGET_BYTES: u64 = 8 * 1024 * 1024;
/// The estimated size of a new entry.
const ENTRY_BYTES: u64 = 1024;

/// Unless the table has a target size, a manifest has at most this many entries. The removal of one file rewrites its
/// manifest, and a query of one file decodes it.
const ENTRIES_MAX: u64 = 1024;

fn entries_max(metadata: &TableMetadata) -> u64 {
    if metadata.properties().contains_key(TARGET_SIZE_PROPERTY) { u64::MAX } else { ENTRIES_MAX }
}

/// Whether a manifest is worth merging, because it has less than half of the most entries and this fraction of the target
/// size.
pub fn is_small_manifest(metadata: &TableMetadata, manifest: &ManifestFile, divisor: u64) -> bool {
    manifest.manifest_length.unsigned_abs() < manifest_target_bytes(metadata) / divisor
        && file_count(manifest) < entries_max(metadata) / 2
}

/// Returns the target size of a table's manifests, which is never zero.
fn manifest_target_bytes(metadata: &TableMetadata) -> u64 {
    let configured = metadata.properties().get(TARGET_SIZE_PROPERTY).and_then(|value| value.parse().ok());
    configured.unwrap_or(DEFAULT_TARGET_BYTES).max(1)
}

pub struct NewManifests<'a> {
    metadata: &'a TableMetadata,
    snapshot_id: i64,
    groups: Vec<Group>,
}

/// Entries that can share a manifest.
struct Group {
    layout: Layout,
    entries: Vec<ManifestEntry>,
    bytes: u64,
}

impl<'a> NewManifests<'a> {
    pub fn new(metadata: &'a TableMetadata, snapshot_id: i64) -> Self {
        Self { metadata, snapshot_id, groups: Vec::new() }
    }

    /// Carries over the live entries of an existing manifest, and marks those of removed files as deleted.
    pub fn rewrite(
        &mut self,
        file: &ManifestFile,
        content: ManifestContent,
        mut is_removed: impl FnMut(&ManifestEntry) -> bool,
    ) {
        let ManifestContent { schema, spec, partition_type, entries, .. } = content;
        let (snapshot_id, entry_bytes) =
            (self.snapshot_id, file.manifest_length.unsigned_abs() / entries.len().max(1) as u64);
        // Bounds are decoded by the manifest's schema, so that must be the current one, except for the partition types.
        let schema = schema_of(self.metadata, &spec, Some(&schema)).unwrap_or(schema);
        let group = self.group(Layout { content: file.content, schema, spec, partition_type, has_sort_orders: true });
        for mut entry in entries.into_iter().filter(ManifestEntry::is_alive) {
            (entry.status, entry.snapshot_id) = match is_removed(&entry) {
                true => (ManifestStatus::Deleted, Some(snapshot_id)),
                false => (ManifestStatus::Existing, entry.snapshot_id),
            };
            entry.sequence_number.get_or_insert_default();
            group.bytes += entry_bytes;
            group.entries.push(entry);
        }
    }

    pub fn add(&mut self, new: NewFile, sequence_number: Option<i64>) -> Result<()> {
        let layout = self.layout(&new).ok_or_else(|| {
            LakeError::Refused(format!(
                "cannot add {}: partition spec {} or one of its source columns is not in the table's metadata",
                new.file.file_path(),
                new.spec_id
            ))
        })?;
        let (status, snapshot_id) = (ManifestStatus::Added, Some(self.snapshot_id));
        let group = self.group(layout);
        group.bytes += ENTRY_BYTES;
        group.entries.push(ManifestEntry {
            status,
            snapshot_id,
            sequence_number,
            file_sequence_number: None,
            data_file: new.file,
        });
        Ok(())
    }

    /// Adds the files of an earlier manifest. They keep their data sequence numbers, so the same deletes apply.
    pub fn restore(&mut self, kind: ManifestContentType, content: ManifestContent) -> Result<()> {
        let ManifestContent { schema, spec, partition_type, entries, .. } = content;
        // If the files were never published, another writer may have taken the IDs of their spec and sort order.
        let spec = equivalent_spec(self.metadata, &spec).cloned().ok_or_else(|| {
            LakeError::Refused(format!(
                "cannot restore files of partition spec {}, which the table lacks",
                spec.spec_id()
            ))
        })?;
        let fields = spec.fields().iter().zip(partition_type.fields()).map(|(field, written)| {
            NestedField::optional(field.field_id, &field.name, (*written.field_type).clone()).into()
        });
        let partition_type = StructType::new(fields.collect());
        let has_sort_orders =
            entries.iter().all(|entry| entry.snapshot_id.is_some_and(|id| self.metadata.snapshot_by_id(id).is_some()));
        let schema = schema_of(self.metadata, &spec, Some(&schema)).unwrap_or(schema);
        let snapshot_id = Some(self.snapshot_id);
        let group = self.group(Layout { content: kind, schema, spec, partition_type, has_sort_orders });
        group.bytes += ENTRY_BYTES * entries.len() as u64;
        group.entries.extend(entries.into_iter().map(|entry| ManifestEntry {
            status: ManifestStatus::Added,
            snapshot_id,
            sequence_number: Some(entry.sequence_number.unwrap_or_default()),
            file_sequence_number: None,
            data_file: entry.data_file,
        }));
        Ok(())
    }

    fn layout(&self, new: &NewFile) -> Option<Layout> {
        let spec = self.metadata.partition_spec_by_id(new.spec_id)?.as_ref().clone();
        let schema = schema_of(self.metadata, &spec, None)?;
        let content = match new.file.content_type() {
            DataContentType::Data => ManifestContentType::Data,
            _ => ManifestContentType::Deletes,
        };
        Some(Layout {
            content,
            partition_type: spec.partition_type(&schema).ok()?,
            schema,
            spec,
            has_sort_orders: true,
        })
    }

    /// Returns the layout for the [successor](moved_specs) of a spec, if it has one.
    fn moved(&self, former: &Layout) -> Option<Layout> {
        let spec = moved_specs::successor(self.metadata, &former.spec)?.clone();
        let schema = schema_of(self.metadata, &spec, Some(&former.schema))?;
        Some(Layout { partition_type: spec.partition_type(&schema).ok()?, schema, spec, ..former.clone() })
    }

    fn group(&mut self, layout: Layout) -> &mut Group {
        let layout = self.moved(&layout).unwrap_or(layout);
        // One spec has several partition types if a source column was promoted.
        let existing = self.groups.iter().position(|Group { layout: other, .. }| {
            (other.content, other.spec.spec_id(), &other.partition_type, other.has_sort_orders)
                == (layout.content, layout.spec.spec_id(), &layout.partition_type, layout.has_sort_orders)
        });
        let index = existing.unwrap_or_else(|| {
            self.groups.push(Group { layout, entries: Vec::new(), bytes: 0 });
            self.groups.len() - 1
        });
        &mut self.groups[index]
    }

    /// Returns manifests of about the target size. They are sorted by partition, so that readers can prune them.
    pub fn finish(self) -> Vec<(Layout, Vec<ManifestEntry>)> {
        let mut manifests = Vec::new();
        for mut group in self.groups {
            // Files of the same age have similar values, and new ones have no sequence number yet.
            let age = |entry: &ManifestEntry| entry.sequence_number.unwrap_or(i64::MAX);
            group.entries.sort_by_cached_key(|entry| (OrderKey::of_tuple(entry.data_file.partition()), age(entry)));
            let by_entries = (group.entries.len() as u64).div_ceil(entries_max(self.metadata));
            let count = group.bytes.div_ceil(manifest_target_bytes(self.metadata)).max(by_entries).max(1) as usize;
            let length = group.entries.len().div_ceil(count);
            let mut rest = group.entries.into_iter().peekable();
            while rest.peek().is_some() {
                manifests.push((group.layout.clone(), rest.by_ref().take(length).collect()));
            }
        }
        manifests
    }
}
