//! Computes the change that gives a table the files of an earlier snapshot again.
//!
//! The result is a new snapshot, so the history stays linear, and the earlier one need not be in the metadata any more.

use std::collections::{HashMap, HashSet};

use futures::{StreamExt, TryStreamExt};
use iceberg::spec::{DataFile, ManifestEntry, Operation, Snapshot, TableMetadata};

use super::Change;
use crate::error::{LakeError, Result};
use crate::io::ObjectIo;
use crate::metadata::summary::RESTORED_SNAPSHOT;
use crate::read::Reader;

const CONCURRENT_CHECKS: usize = 32;

/// Returns the change from the current snapshot to `target`. The manifests that both share are not read.
pub async fn plan(reader: &Reader, metadata: &TableMetadata, target: &Snapshot) -> Result<Change> {
    let id = target.snapshot_id();
    let refused = |reason: &str| Err(LakeError::Refused(format!("cannot restore snapshot {id} because {reason}")));
    let (mut current, mut wanted) =
        (reader.current_manifests(metadata).await?, reader.manifests(metadata, target).await?);
    let mut rewritten: HashSet<String> = current.iter().map(|manifest| manifest.manifest_path.clone()).collect();
    wanted.retain(|manifest| !rewritten.remove(&manifest.manifest_path));
    current.retain(|manifest| rewritten.contains(&manifest.manifest_path));

    let sequence = |entry: &ManifestEntry| entry.sequence_number.unwrap_or_default();
    // The offset distinguishes the deletion vectors of one file.
    let key = |entry: &ManifestEntry| (entry.file_path().to_owned(), entry.data_file.content_offset());
    let (mut unwanted, mut contents) = (HashMap::new(), reader.each_manifest(current));
    while let Some((_, content)) = contents.try_next().await? {
        let live = content.entries.iter().filter(|entry| entry.is_alive());
        unwanted.extend(live.map(|entry| (key(entry), sequence(entry))));
    }
    let (mut restored, mut shared, mut contents) = (Vec::new(), HashSet::new(), reader.each_manifest(wanted));
    while let Some((file, mut content)) = contents.try_next().await? {
        for entry in std::mem::take(&mut content.entries).into_iter().filter(ManifestEntry::is_alive) {
            match unwanted.remove(&key(&entry)) {
                None => content.entries.push(entry),
                Some(number) if number != sequence(&entry) => {
                    return refused(&format!("{} has a different sequence number now", entry.file_path()));
                }
                Some(_) if entry.data_file.content_offset().is_some() => {
                    shared.insert(key(&entry));
                    content.entries.push(entry);
                }
                Some(_) => {}
            }
        }
        restored.push((file.content, content));
    }
    // A file is removed with all its vectors, so those that both snapshots have must then be added again.
    let removed: HashSet<String> = unwanted.into_keys().map(|(path, _)| path).collect();
    restored.retain_mut(|(_, content)| {
        content.entries.retain(|entry| !shared.contains(&key(entry)) || removed.contains(entry.file_path()));
        !content.entries.is_empty()
    });
    Ok(Change {
        // Even if it only adds files, it is not an append, because older deletes apply to them.
        operation: Some(Operation::Overwrite),
        removed,
        restored,
        rewritten,
        notes: HashMap::from([(RESTORED_SNAPSHOT.to_owned(), id.to_string())]),
        ..Change::default()
    })
}

/// Returns the files that a change brings back.
pub fn files(change: &Change) -> impl Iterator<Item = &DataFile> {
    change.restored.iter().flat_map(|(_, content)| &content.entries).map(|entry| &entry.data_file)
}

/// Fails if a file that the change brings back no longer exists. `store` must not answer from a cache.
pub async fn check_files(store: &dyn ObjectIo, change: &Change) -> Result<()> {
    let reads = futures::stream::iter(files(change)).map(|file| store.get_range(file.file_path(), 0..1));
    reads.buffer_unordered(CONCURRENT_CHECKS).try_for_each(async |_| Ok(())).await
}
