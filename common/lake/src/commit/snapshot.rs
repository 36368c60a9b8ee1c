//! Builds one snapshot, and writes its manifests and its manifest list.

use std::collections::HashSet;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use iceberg::spec::{
    DataFileFormat, FormatVersion, MAIN_BRANCH, ManifestContentType, ManifestEntry, ManifestFile, Operation, Snapshot,
    SnapshotReference, SnapshotRetention, Summary, TableMetadata,
};
use iceberg::{TableRequirement, TableUpdate};
use uuid::Uuid;

use super::manifests::NewManifests;
use super::{Change, Prepared};
use crate::catalog::TableId;
use crate::error::{LakeError, Result};
use crate::io;
use crate::manifest::{self, referenced_data_file};
use crate::metadata::summary::{self, ONLY_NEW_FILES, RESTORED_SNAPSHOT, Totals};
use crate::metadata::{Loaded, moved_specs, now_ms, writable};
use crate::read::Reader;
use crate::store::object_url;

const CONCURRENT_UPLOADS: usize = 16;

/// Builds a snapshot on top of `head`. Fails with [`LakeError::Conflict`] if a file to remove is not in the table.
pub async fn build(reader: &Reader, table: &TableId, head: &Loaded, change: Change) -> Result<Prepared> {
    // A restore that adds no new file only relists what another writer has produced.
    let only_restores = change.notes.contains_key(RESTORED_SNAPSHOT) && change.added.is_empty();
    if !(only_restores && head.metadata.format_version() == FormatVersion::V3) {
        writable::check(&table.to_string(), &head.metadata)?;
    }
    build_unchecked(reader, table, head, change).await
}

/// Also accepts format version 3, for which the caller must supply deletion vectors and preserve row lineage.
pub(super) async fn build_unchecked(
    reader: &Reader,
    table: &TableId,
    head: &Loaded,
    mut change: Change,
) -> Result<Prepared> {
    let metadata = &*head.metadata;
    let snapshot_id = new_snapshot_id(metadata);
    let has_only_new_files = change.restored.is_empty() && !change.may_add_former_files;
    let mut draft =
        Draft { new: NewManifests::new(metadata, snapshot_id), kept: Vec::new(), removed: Totals::default() };
    let known = change.totals.or_else(|| Totals::from_summary(metadata.current_snapshot()?.summary()));
    let before = if change.truncate {
        draft.removed = known.unwrap_or_default();
        draft.removed
    } else {
        let mut manifests = reader.current_manifests(metadata).await?;
        manifests.retain(|manifest| manifest.has_added_files() || manifest.has_existing_files());
        let totals = match known {
            Some(totals) => totals,
            None => count(reader, manifests.clone()).await?,
        };
        // A change that removes files without naming their manifests relies on all manifests being searched.
        if change.removed.is_empty() {
            change.rewritten.extend(super::merge::choose(metadata, &manifests));
        }
        change.rewritten.extend(with_superseded_specs(metadata, &manifests));
        if let Some(path) = draft.carry_over(reader, manifests, &change).await?.iter().next() {
            return Err(LakeError::Conflict { what: format!("file {path} of {table}") });
        }
        totals
    };
    let mut added = Totals::default();
    for new in change.added {
        added.count(&new.file);
        draft.new.add(new, change.sequence)?;
    }
    // Spec, "Sequence Numbers": all branches of a table share one sequence.
    let mut sequence = metadata.last_sequence_number() + 1;
    for (kind, content) in change.restored {
        // Files that the catalog has never had can have higher numbers, and later deletes must apply to them.
        sequence = content.entries.iter().filter_map(|entry| entry.sequence_number).fold(sequence, i64::max);
        content.entries.iter().for_each(|entry| added.count(&entry.data_file));
        draft.new.restore(kind, content)?;
    }
    let deletes_rows = change.truncate || !change.removed.is_empty() || added.delete_files > 0;
    let operation = change.operation.unwrap_or(match (deletes_rows, added.data_files) {
        (false, _) => Operation::Append,
        (true, 0) => Operation::Delete,
        (true, _) => Operation::Overwrite,
    });
    let mut fields = summary::fields(before, added, draft.removed);
    fields.extend(has_only_new_files.then(|| (ONLY_NEW_FILES.to_owned(), true.to_string())));
    fields.extend(change.notes);
    let list = format!("snap-{snapshot_id}-0-{}.avro", Uuid::new_v4());
    let builder = Snapshot::builder()
        .with_snapshot_id(snapshot_id)
        .with_parent_snapshot_id(metadata.current_snapshot_id())
        .with_sequence_number(sequence)
        .with_timestamp_ms(now_ms().max(metadata.last_updated_ms()))
        .with_manifest_list(object_url::join(&writable::metadata_dir(metadata), &list))
        .with_summary(Summary { operation, additional_properties: fields })
        .with_schema_id(metadata.current_schema_id());
    let snapshot = |row_ids| match metadata.format_version() {
        FormatVersion::V3 => builder.clone().with_row_range(metadata.next_row_id(), row_ids).build(),
        _ => builder.clone().build(),
    };
    let (files, row_ids) = draft.encode(metadata, &snapshot(0))?;
    let written = upload(reader, files).await?;
    Ok(prepare(head, snapshot(row_ids), written))
}

/// Returns the paths of the manifests whose spec has a [successor](moved_specs).
pub(super) fn with_superseded_specs(metadata: &TableMetadata, manifests: &[ManifestFile]) -> Vec<String> {
    let specs = moved_specs::superseded(metadata);
    manifests.iter().filter(|it| specs.contains(&it.partition_spec_id)).map(|it| it.manifest_path.clone()).collect()
}

/// The manifests of the snapshot that is being built.
struct Draft<'a> {
    new: NewManifests<'a>,
    /// The parent's manifests that are reused unchanged.
    kept: Vec<ManifestFile>,
    removed: Totals,
}

impl Draft<'_> {
    /// Keeps or rewrites each manifest of the parent. Returns the files to remove that none of them holds.
    async fn carry_over(
        &mut self,
        reader: &Reader,
        manifests: Vec<ManifestFile>,
        change: &Change,
    ) -> Result<HashSet<String>> {
        let must_rewrite =
            |manifest: &ManifestFile| change.rewritten.contains(&manifest.manifest_path) || !has_counts(manifest);
        let vectors = change.added.iter().filter(|new| new.file.file_format() == DataFileFormat::Puffin);
        let with_new_vector: HashSet<String> = vectors.filter_map(|new| new.file.referenced_data_file()).collect();
        // A delete file that refers to a single data file is removed with that file, or replaced by its new vector.
        let is_removed = |entry: &ManifestEntry| {
            change.removed.contains(entry.file_path())
                || referenced_data_file(&entry.data_file)
                    .is_some_and(|path| change.removed.contains(&path) || with_new_vector.contains(&path))
        };
        let mut missing = change.removed.clone();
        // A lost manifest is removed like a file, without being read.
        let manifests: Vec<_> = manifests.into_iter().filter(|m| !missing.remove(&m.manifest_path)).collect();
        let (rewritten, others): (Vec<_>, Vec<_>) = manifests.into_iter().partition(must_rewrite);
        for (manifests, is_search) in [(rewritten, false), (others, true)] {
            if is_search && missing.is_empty() && with_new_vector.is_empty() {
                self.kept = manifests;
                break;
            }
            let mut contents = reader.each_manifest(manifests);
            while let Some((file, content)) = contents.try_next().await? {
                if is_search && !content.entries.iter().any(|entry| entry.is_alive() && is_removed(entry)) {
                    self.kept.push(file);
                    continue;
                }
                self.new.rewrite(&file, content, |entry| {
                    let is_removed = is_removed(entry);
                    if is_removed {
                        missing.remove(entry.file_path());
                        self.removed.count(&entry.data_file);
                    }
                    is_removed
                });
            }
        }
        Ok(missing)
    }

    /// Returns the URL and the content of each new manifest and of the manifest list, and the number of new row IDs.
    fn encode(self, metadata: &TableMetadata, snapshot: &Snapshot) -> Result<(Vec<(String, Bytes)>, u64)> {
        let (directory, prefix) = (writable::metadata_dir(metadata), Uuid::new_v4());
        let (mut files, mut manifests) = (Vec::new(), Vec::new());
        for (number, (layout, entries)) in self.new.finish().into_iter().enumerate() {
            let url = object_url::join(&directory, &format!("{prefix}-m{number}.avro"));
            let (bytes, manifest) = manifest::encode(&url, snapshot, &layout, &entries)?;
            files.push((url, bytes));
            manifests.push(manifest);
        }
        for mut manifest in self.kept {
            // DuckDB writes NULL for an unpartitioned table, which Trino cannot read.
            if metadata.partition_spec_by_id(manifest.partition_spec_id).is_some_and(|spec| spec.fields().is_empty()) {
                manifest.partitions = Some(Vec::new());
            }
            manifests.push(manifest);
        }
        // Like Iceberg for Java, list data before deletes, and new manifests before old ones.
        manifests.sort_by_key(|manifest| manifest.content == ManifestContentType::Deletes);
        let row_ids = snapshot.first_row_id().map_or(0, |first| assign_row_ids(&mut manifests, first));
        files.push((snapshot.manifest_list().to_owned(), manifest::encode_list(snapshot, &manifests)?));
        Ok((files, row_ids))
    }
}

/// Reserves row IDs for the data manifests that have none, and returns how many. Spec, "First Row ID Assignment".
fn assign_row_ids(manifests: &mut [ManifestFile], first: u64) -> u64 {
    let mut count = 0;
    for manifest in manifests {
        if manifest.content == ManifestContentType::Data && manifest.first_row_id.is_none() {
            manifest.first_row_id = Some(first + count);
            count += manifest.added_rows_count.unwrap_or(0) + manifest.existing_rows_count.unwrap_or(0);
        }
    }
    count
}

/// The counts are optional in format version 1, but required in version 2.
fn has_counts(manifest: &ManifestFile) -> bool {
    ![manifest.added_files_count, manifest.existing_files_count, manifest.deleted_files_count].contains(&None)
        && ![manifest.added_rows_count, manifest.existing_rows_count, manifest.deleted_rows_count].contains(&None)
}

async fn count(reader: &Reader, manifests: Vec<ManifestFile>) -> Result<Totals> {
    let (mut contents, mut totals) = (reader.each_manifest(manifests), Totals::default());
    while let Some((_, content)) = contents.try_next().await? {
        content.entries.iter().filter(|entry| entry.is_alive()).for_each(|entry| totals.count(&entry.data_file));
    }
    Ok(totals)
}

/// Writes all files or none, and returns their URLs.
async fn upload(reader: &Reader, files: Vec<(String, Bytes)>) -> Result<Vec<String>> {
    let uploads = futures::stream::iter(files).map(|(url, bytes)| async move {
        reader.cache(&url, &bytes);
        reader.io().put(&url, bytes).await.map(|()| url)
    });
    let results: Vec<Result<String>> = uploads.buffered(CONCURRENT_UPLOADS).collect().await;
    if results.iter().any(Result::is_err) {
        let written: Vec<String> = results.iter().flatten().cloned().collect();
        io::discard(reader.io().as_ref(), &written).await;
    }
    results.into_iter().collect()
}

fn prepare(head: &Loaded, snapshot: Snapshot, written: Vec<String>) -> Prepared {
    let (id, parent) = (snapshot.snapshot_id(), snapshot.parent_snapshot_id());
    // Setting a reference replaces its retention policy, so the existing one is repeated.
    let retention = head.refs.get(MAIN_BRANCH).map(|reference| reference.retention.clone());
    let reference = SnapshotReference::new(id, retention.unwrap_or(SnapshotRetention::branch(None, None, None)));
    Prepared {
        snapshot_id: id,
        requirements: vec![
            TableRequirement::UuidMatch { uuid: head.metadata.uuid() },
            TableRequirement::RefSnapshotIdMatch { r#ref: MAIN_BRANCH.to_owned(), snapshot_id: parent },
        ],
        updates: vec![
            TableUpdate::AddSnapshot { snapshot },
            TableUpdate::SetSnapshotRef { ref_name: MAIN_BRANCH.to_owned(), reference },
        ],
        written,
    }
}

/// Returns an ID that is unique in the table. It is positive, because some readers use -1 to mean no snapshot.
fn new_snapshot_id(metadata: &TableMetadata) -> i64 {
    loop {
        let id = super::random_id();
        if id > 0 && metadata.snapshot_by_id(id).is_none() {
            return id;
        }
    }
}
