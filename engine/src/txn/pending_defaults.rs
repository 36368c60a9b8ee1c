//! Finds the [defaults] that data files still lack, and the commits of other programs that could lose them.

use std::collections::BTreeSet;

use coldfront_lake::LakeError;
use coldfront_lake::metadata::{conversions, defaults, hidden};
use coldfront_lake::read::Reader;
use futures::TryStreamExt;
use iceberg::spec::{DataContentType, Operation, SnapshotRef, TableMetadata};

/// Returns the IDs of the columns whose default a data file of a snapshot may lack.
async fn in_snapshot(
    reader: &Reader,
    metadata: &TableMetadata,
    snapshot: Option<&SnapshotRef>,
) -> Result<BTreeSet<i32>, LakeError> {
    let (ids, mut lacking) = (defaults::counted_ids(metadata), BTreeSet::new());
    let Some(snapshot) = snapshot.filter(|_| !ids.is_empty()) else { return Ok(lacking) };
    let mut manifests = reader.each_manifest(reader.manifests(metadata, snapshot).await?);
    while let Some((_, content)) = manifests.try_next().await? {
        let files = content.entries.iter().filter(|entry| entry.is_alive()).map(|entry| &entry.data_file);
        for file in files.filter(|file| file.content_type() == DataContentType::Data) {
            lacking.extend(defaults::lacking(file, &ids));
        }
    }
    Ok(lacking)
}

/// Returns the IDs of the columns that other programs see, although a current file may lack them.
pub async fn exposed(reader: &Reader, metadata: &TableMetadata) -> Result<BTreeSet<i32>, LakeError> {
    let hidden = hidden::field_ids(metadata);
    let may_be_exposed = defaults::field_ids(metadata).iter().any(|id| !hidden.contains(id));
    Ok(&in_snapshot(reader, metadata, metadata.current_snapshot().filter(|_| may_be_exposed)).await? - &hidden)
}

/// Returns the IDs of the columns whose default `next` removes, or whose values it may have lost.
pub async fn endangered(
    reader: &Reader,
    metadata: &TableMetadata,
    next: &TableMetadata,
) -> Result<BTreeSet<i32>, LakeError> {
    let is_changed = |id: &i32| {
        defaults::property(next, *id) != defaults::property(metadata, *id)
            || conversions::property(next, *id) != conversions::property(metadata, *id)
    };
    let represented = |of: &TableMetadata| -> BTreeSet<i32> {
        conversions::stand_ins(of).iter().map(|(field, _)| field.id).collect()
    };
    let mut ids: BTreeSet<_> = defaults::field_ids(metadata).into_iter().filter(is_changed).collect();
    if hidden::fields(next) != hidden::fields(metadata) || hidden::check("", next).is_err() {
        ids.extend(hidden::field_ids(metadata));
    }
    ids.extend(&represented(metadata) - &represented(next));
    for added in next.snapshots().filter(|snapshot| metadata.snapshot_by_id(snapshot.snapshot_id()).is_none()) {
        let parent = |child: &&SnapshotRef| {
            let id = child.parent_snapshot_id()?;
            metadata.snapshot_by_id(id).or(next.snapshot_by_id(id))
        };
        // A branch or a rollback can start from files that the compactor has replaced since.
        let mut ancestors = std::iter::successors(Some(added), parent).take(next.snapshots().len() + 1);
        let base = ancestors.find_map(|ancestor| metadata.snapshot_by_id(ancestor.snapshot_id()));
        // An append without a known ancestor replaces the table's contents.
        if added.summary().operation != Operation::Append || base.is_none() {
            let lacking = in_snapshot(reader, metadata, base.or(metadata.current_snapshot())).await?;
            // The program copies the values of a column with its stand-in.
            ids.extend(&(&lacking | &hidden::field_ids(metadata)) - &represented(metadata));
        }
    }
    Ok(ids)
}
