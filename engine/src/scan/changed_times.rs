//! Finds the values of a time column that the commits of other writers may have touched, from the bounds of their files.
//!
//! The result is a superset. Whatever is unknown counts as changed.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use coldfront_core::commit::{Pointer, Stamp};
use coldfront_core::ranges::{EVERYTHING, HIGHEST, LOWEST, NULL, Outline, Range, Ranges};
use coldfront_lake::manifest::referenced_data_file;
use coldfront_lake::read::Reader;
use coldfront_lake::{Result, history};
use futures::TryStreamExt;
use iceberg::spec::{
    DataContentType, DataFile, Datum, ManifestFile, Operation, PrimitiveLiteral, PrimitiveType, Snapshot, Struct,
    TableMetadata,
};

use crate::storage::Objects;

/// Beyond this number of snapshots, reading the rows is cheaper than reading the manifests.
const SNAPSHOTS_MAX: usize = 1000;

/// Examines the snapshots after `since` up to `until`, except for those that the database of `own` has recorded.
pub async fn between(
    objects: &Arc<Objects>,
    metadata: &Arc<TableMetadata>,
    (since, until): (Option<i64>, Option<i64>),
    field: i32,
    own: Option<&Pointer>,
) -> Result<Ranges> {
    if since == until {
        return Ok(Ranges::default());
    }
    let io = objects.table(metadata);
    let metadata = history::back_to(&io, metadata, since).await?;
    let ancestors = until.into_iter().flat_map(|id| history::ancestors(&metadata, id));
    let mut newer: Vec<_> = ancestors.take_while(|snapshot| Some(snapshot.snapshot_id()) != since).collect();
    // Some writers remove the link to a parent that expires.
    let follows =
        |oldest: &Snapshot| oldest.parent_snapshot_id() == since && (since.is_some() || oldest.sequence_number() == 1);
    let is_complete = newer.last().is_some_and(|oldest| follows(oldest));
    newer.retain(|snapshot| has_unlogged_changes(snapshot, own));
    if !is_complete || newer.len() > SNAPSHOTS_MAX {
        return Ok(Ranges::of(EVERYTHING));
    }
    let (reader, mut times) = (Reader::uncached(Arc::new(objects.table(&metadata))), Ranges::default());
    for snapshot in newer {
        let key = io.key.child(format!("changed times {} {field}", snapshot.manifest_list()));
        if let Some(known) = objects.cache.parsed::<Ranges>(key) {
            times.extend(known.iter());
            continue;
        }
        let found = match of_snapshot(&reader, &metadata, snapshot, field).await {
            Err(error) if error.is_missing() => Ranges::of(EVERYTHING),
            other => other?,
        };
        times.extend(found.iter());
        objects.cache.add_parsed(key, found, 0);
    }
    Ok(times)
}

fn has_unlogged_changes(snapshot: &Snapshot, own: Option<&Pointer>) -> bool {
    let notes = &snapshot.summary().additional_properties;
    let is_recorded = |own: &Pointer| {
        let mut stamps = notes.iter().filter_map(|(key, value)| Stamp::of_entry(key, value));
        stamps.any(|(writer, stamp)| writer == own.writer && stamp.number <= own.stamp().number)
    };
    // These tasks remove rows without a statement. The first is that of the archiver of releases up to 0.4.0.
    matches!(notes.get("coldfront.task").map(String::as_str), Some("expire" | "discard-file"))
        || (snapshot.summary().operation != Operation::Replace && !own.is_some_and(is_recorded))
}

struct File {
    is_data: bool,
    spec: i32,
    partition: Struct,
    referenced: Option<String>,
    times: Vec<Range>,
}

/// A path, a sequence number, and the offset of a deletion vector.
type Identity = (String, Option<i64>, Option<i64>);

/// Compares the live files with those of the parent, because a writer need not list the files that it removes.
async fn of_snapshot(reader: &Reader, metadata: &TableMetadata, snapshot: &Snapshot, field: i32) -> Result<Ranges> {
    let before = match snapshot.parent_snapshot_id().map(|id| metadata.snapshot_by_id(id)) {
        None => Vec::new(),
        Some(Some(parent)) => reader.manifests(metadata, parent).await?,
        Some(None) => return Ok(Ranges::of(EVERYTHING)),
    };
    let after = reader.manifests(metadata, snapshot).await?;
    let old = live_files(reader, only_in(&before, &after), field).await?;
    let new = live_files(reader, only_in(&after, &before), field).await?;
    let changed = old.iter().chain(&new).filter(|(file, _)| old.contains_key(*file) != new.contains_key(*file));
    let (data, deletes): (Vec<&File>, Vec<&File>) = changed.map(|(_, file)| file).partition(|file| file.is_data);
    let mut times = Outline::default();
    data.iter().flat_map(|file| &file.times).for_each(|range| times.add(*range));
    if !deletes.is_empty() {
        for ((path, ..), file) in live_files(reader, before, field).await? {
            let applies = |delete: &&File| match &delete.referenced {
                // Writers disagree about the scheme of a local file.
                Some(referenced) => referenced.rsplit('/').next() == path.rsplit('/').next(),
                None => delete.spec != file.spec || delete.partition == file.partition,
            };
            if file.is_data && deletes.iter().any(applies) {
                file.times.iter().for_each(|range| times.add(*range));
            }
        }
    }
    Ok(times.ranges().clone())
}

fn only_in(manifests: &[ManifestFile], others: &[ManifestFile]) -> Vec<ManifestFile> {
    let others: HashSet<_> = others.iter().map(|manifest| &manifest.manifest_path).collect();
    manifests.iter().filter(|manifest| !others.contains(&manifest.manifest_path)).cloned().collect()
}

async fn live_files(reader: &Reader, manifests: Vec<ManifestFile>, field: i32) -> Result<HashMap<Identity, File>> {
    let (mut reads, mut files) = (reader.each_manifest(manifests), HashMap::new());
    while let Some((_, content)) = reads.try_next().await? {
        for entry in content.entries.iter().filter(|entry| entry.is_alive()) {
            let file = &entry.data_file;
            let described = File {
                is_data: file.content_type() == DataContentType::Data,
                spec: content.spec.spec_id(),
                partition: file.partition().clone(),
                referenced: referenced_data_file(file),
                times: times_of(file, field),
            };
            files.insert((file.file_path().to_owned(), entry.sequence_number, file.content_offset()), described);
        }
    }
    Ok(files)
}

fn times_of(file: &DataFile, field: i32) -> Vec<Range> {
    use PrimitiveType::{Date, Int, Long, Timestamp, Timestamptz};
    let number = |bound: &Datum| match (bound.data_type(), bound.literal()) {
        (Int | Date, PrimitiveLiteral::Int(value)) => Some(i64::from(*value)),
        (Long | Timestamp | Timestamptz, PrimitiveLiteral::Long(value)) => Some(LOWEST.max(*value)),
        _ => None,
    };
    let [low, high] = [file.lower_bounds(), file.upper_bounds()].map(|bounds| bounds.get(&field).and_then(number));
    let nulls = file.null_value_counts().get(&field).copied();
    let values = (nulls != Some(file.record_count())).then_some((low.unwrap_or(LOWEST), high.unwrap_or(HIGHEST)));
    values.into_iter().chain((nulls != Some(0)).then_some((NULL, NULL))).collect()
}
