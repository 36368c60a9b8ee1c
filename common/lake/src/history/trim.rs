//! Decides which snapshots a commit moves to a history file. This module does no I/O.

use std::collections::{HashMap, HashSet};

use iceberg::TableUpdate;
use iceberg::spec::{FormatVersion, MAIN_BRANCH, SnapshotRef, SnapshotReference, SnapshotRetention, TableMetadata};
use serde_json::json;

use super::file::{self, Entry, HistoryFile, last_replaced_ms};
use super::{FILE_PROPERTY, expired_ms, is_managed, newest_file};
use crate::metadata::writable;
use crate::store::ObjectUrl;

/// A table gets its first history file at this many snapshots. Until then other engines see all of them.
pub const SNAPSHOTS_BEFORE_FIRST_TRIM: usize = 128;
/// From then on, snapshots are moved whenever this many can be.
pub const SNAPSHOTS_PER_TRIM: usize = 6;
/// The number of snapshots that stay in the metadata, besides those that the commit adds.
const SNAPSHOTS_KEPT: usize = 2;
/// The newest history file is rewritten with more entries until it has this many.
const ENTRIES_PER_FILE: usize = 96;
/// A history file names this many earlier ones, which can then be read concurrently.
const EARLIER_FILES_MAX: usize = 32;
const METADATA_LOG_PROPERTY: &str = "write.metadata.previous-versions-max";
const METADATA_LOG_LENGTH: &str = "3";

/// The snapshots to move out of a table's metadata.
pub struct Trim<'a> {
    metadata: &'a TableMetadata,
    /// Consecutive ancestors of the current snapshot, oldest first, each with the snapshot that replaced it.
    recorded: Vec<(&'a SnapshotRef, &'a SnapshotRef)>,
    /// Those of them that no tag, branch or statistics file needs.
    removed: Vec<i64>,
}

/// A history file, and the updates to append to the commit once that file is durable.
pub struct Trimmed {
    pub url: String,
    pub content: Vec<u8>,
    pub updates: Vec<TableUpdate>,
}

impl<'a> Trim<'a> {
    /// Plans for a commit that adds snapshots to the main branch and requires that branch to be as in `metadata`.
    pub fn plan(metadata: &'a TableMetadata, refs: &HashMap<String, SnapshotReference>, now_ms: i64) -> Option<Self> {
        // A table bucket removes every file that no listed snapshot references.
        let is_in_table_bucket = ObjectUrl::parse(metadata.location()).is_managed();
        if is_in_table_bucket || !is_managed(metadata) || metadata.format_version() != FormatVersion::V2 {
            return None;
        }
        let (count, age_ms) = explicit_retention(metadata, refs);
        let main: Vec<_> = ancestors(metadata, metadata.current_snapshot_id()?).collect();
        let mut recorded: Vec<_> = (main.windows(2).map(|pair| (pair[1], pair[0])))
            .skip(count.max(SNAPSHOTS_KEPT) - 1)
            .skip_while(|(_, child)| age_ms.is_some_and(|age_ms| now_ms - child.timestamp_ms() < age_ms))
            .collect();
        recorded.reverse();
        let mut needed: HashSet<i64> = metadata.statistics_iter().map(|file| file.snapshot_id).collect();
        needed.extend(metadata.partition_statistics_iter().map(|file| file.snapshot_id));
        for (_, reference) in refs.iter().filter(|(name, _)| *name != MAIN_BRANCH) {
            let depth = if reference.is_branch() { usize::MAX } else { 1 };
            needed.extend(ancestors(metadata, reference.snapshot_id).take(depth).map(|s| s.snapshot_id()));
        }
        let removed: Vec<i64> =
            recorded.iter().map(|(s, _)| s.snapshot_id()).filter(|id| !needed.contains(id)).collect();
        let is_busy = newest_file(metadata).is_some() || main.len() >= SNAPSHOTS_BEFORE_FIRST_TRIM;
        (is_busy && removed.len() >= SNAPSHOTS_PER_TRIM).then_some(Self { metadata, recorded, removed })
    }

    /// `previous` is the content of the table's [`newest_file`], unless there is none or it is lost.
    pub fn finish(self, previous: Option<&[u8]>) -> std::io::Result<Trimmed> {
        let metadata = self.metadata;
        let mut file = HistoryFile { table_uuid: metadata.uuid().to_string(), ..successor(metadata, previous) };
        let mut last_ms = newest_file(metadata).map_or(0, last_replaced_ms).max(expired_ms(metadata));
        for (snapshot, child) in self.recorded {
            last_ms = child.timestamp_ms().max(last_ms + 1);
            let update = json!(TableUpdate::AddSnapshot { snapshot: snapshot.as_ref().clone() });
            let text = serde_json::value::to_raw_value(&update["snapshot"])?;
            file.entries.push(Entry {
                id: snapshot.snapshot_id(),
                sequence_number: snapshot.sequence_number(),
                replaced_ms: last_ms,
                child: Some(child.snapshot_id()),
                snapshot: text,
            });
        }
        // Removing a snapshot also removes the log up to its entry.
        let (log, removed) = (metadata.history(), self.removed.iter().collect::<HashSet<_>>());
        let end = log.iter().rposition(|entry| removed.contains(&entry.snapshot_id)).map_or(0, |last| last + 1);
        file.snapshot_log.extend_from_slice(&log[..end]);
        let url = file::new_url(&writable::metadata_dir(metadata), last_ms);
        let mut properties = HashMap::from([(FILE_PROPERTY.to_owned(), url.clone())]);
        if !metadata.properties().contains_key(METADATA_LOG_PROPERTY) {
            properties.insert(METADATA_LOG_PROPERTY.to_owned(), METADATA_LOG_LENGTH.to_owned());
        }
        let updates = vec![
            TableUpdate::SetProperties { updates: properties },
            TableUpdate::RemoveSnapshots { snapshot_ids: self.removed },
        ];
        Ok(Trimmed { content: file.encode(&url)?, url, updates })
    }
}

/// Returns the file to which new entries are added: a copy of the newest one, or an empty one if that is full or lost.
fn successor(metadata: &TableMetadata, previous: Option<&[u8]>) -> HistoryFile {
    let Some(url) = newest_file(metadata) else { return HistoryFile::default() };
    let mut file = previous.and_then(|content| HistoryFile::decode(url, content, metadata.uuid())).unwrap_or_default();
    if (1..ENTRIES_PER_FILE).contains(&file.entries.len()) {
        file.replaces.push(url.to_owned());
        return file;
    }
    let mut earlier = file.earlier;
    earlier.push(url.to_owned());
    earlier.drain(..earlier.len().saturating_sub(EARLIER_FILES_MAX));
    HistoryFile { earlier, ..HistoryFile::default() }
}

/// Returns the number and the age of the snapshots that the table's own Iceberg settings promise to other engines.
fn explicit_retention(metadata: &TableMetadata, refs: &HashMap<String, SnapshotReference>) -> (usize, Option<i64>) {
    let property = |name: &str| metadata.properties().get(name)?.parse::<i64>().ok();
    let (count, age_ms) = match refs.get(MAIN_BRANCH).map(|main| &main.retention) {
        Some(SnapshotRetention::Branch { min_snapshots_to_keep, max_snapshot_age_ms, .. }) => {
            (min_snapshots_to_keep.map(i64::from), *max_snapshot_age_ms)
        }
        _ => (None, None),
    };
    let count = count.or_else(|| property("history.expire.min-snapshots-to-keep"));
    let age_ms = age_ms.or_else(|| property("history.expire.max-snapshot-age-ms"));
    (count.and_then(|count| count.try_into().ok()).unwrap_or(0), age_ms)
}

/// Returns a snapshot and those of its ancestors that the metadata lists, newest first.
pub fn ancestors(metadata: &TableMetadata, id: i64) -> impl Iterator<Item = &SnapshotRef> {
    std::iter::successors(metadata.snapshot_by_id(id), |s| metadata.snapshot_by_id(s.parent_snapshot_id()?))
        .take(metadata.snapshots().len())
}
