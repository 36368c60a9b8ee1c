//! Compares the files of two snapshots. The manifests that both share are not read.

use std::collections::{BTreeMap, HashSet};

use futures::TryStreamExt;
use iceberg::spec::{ManifestEntry, ManifestFile, Snapshot, TableMetadata};

use crate::error::Result;
use crate::metadata::NewFile;
use crate::read::Reader;

/// What a snapshot changes, compared to one of its ancestors.
pub struct Difference {
    /// The paths of the new manifests.
    pub manifests: Vec<String>,
    pub added: Vec<NewFile>,
    pub removed: HashSet<String>,
    /// Whether an added file has an old data sequence number, so that the ancestor's deletes can apply to it.
    pub is_backdated: bool,
}

pub async fn difference(
    reader: &Reader,
    metadata: &TableMetadata,
    ancestor: Option<&Snapshot>,
    snapshot: &Snapshot,
) -> Result<Difference> {
    let mut new = reader.manifests(metadata, snapshot).await?;
    let mut old = match ancestor {
        Some(ancestor) => reader.manifests(metadata, ancestor).await?,
        None => Vec::new(),
    };
    let shared = &paths(&new) & &paths(&old);
    new.retain(|file| !shared.contains(&file.manifest_path));
    old.retain(|file| !shared.contains(&file.manifest_path));
    let manifests = paths(&new);
    let mut added = live_entries(reader, new).await?;
    let removed = live_entries(reader, old).await?.into_keys().filter(|key| added.remove(key).is_none());
    let removed = removed.map(|(path, _)| path).collect();
    Ok(Difference { removed, ..Difference::adding(manifests, added, ancestor) })
}

/// Finds the added files by their sequence numbers, without reading any file of `ancestor`. Removals are not detected.
pub(super) async fn additions(
    reader: &Reader,
    metadata: &TableMetadata,
    ancestor: &Snapshot,
    snapshot: &Snapshot,
) -> Result<Difference> {
    let mut new = reader.manifests(metadata, snapshot).await?;
    new.retain(|file| file.sequence_number > ancestor.sequence_number());
    let manifests = paths(&new);
    let mut added = live_entries(reader, new).await?;
    added.retain(|_, (entry, _)| {
        entry.file_sequence_number.or(entry.sequence_number) > Some(ancestor.sequence_number())
    });
    Ok(Difference::adding(manifests, added, Some(ancestor)))
}

impl Difference {
    fn adding(manifests: HashSet<String>, added: Entries, ancestor: Option<&Snapshot>) -> Self {
        let before = ancestor.map(Snapshot::sequence_number);
        Self {
            manifests: manifests.into_iter().collect(),
            is_backdated: added.values().any(|(entry, _)| entry.sequence_number <= before),
            added: added.into_values().map(|(entry, spec_id)| NewFile { file: entry.data_file, spec_id }).collect(),
            removed: HashSet::new(),
        }
    }
}

/// Entries and their spec IDs, by path and offset. The offset distinguishes the deletion vectors of one file.
type Entries = BTreeMap<(String, Option<i64>), (ManifestEntry, i32)>;

fn paths(manifests: &[ManifestFile]) -> HashSet<String> {
    manifests.iter().map(|file| file.manifest_path.clone()).collect()
}

async fn live_entries(reader: &Reader, manifests: Vec<ManifestFile>) -> Result<Entries> {
    let (mut contents, mut entries) = (reader.each_manifest(manifests), Entries::new());
    while let Some((manifest, content)) = contents.try_next().await? {
        for entry in content.entries.into_iter().filter(ManifestEntry::is_alive) {
            let key = (entry.file_path().to_owned(), entry.data_file.content_offset());
            entries.insert(key, (entry, manifest.partition_spec_id));
        }
    }
    Ok(entries)
}
