//! Keeps the older snapshots of a frequently written table in history files instead of its metadata.
//!
//! Every commit writes the whole metadata again, so listing all snapshots of the recovery window there would take
//! quadratic space. A snapshot in a history file has not expired: it keeps all its files and can still be read.

mod file;
mod search;
mod trim;

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use coldfront_core::checksum::{Damage, seal};
use file::HistoryFile;
pub use file::{Entry, last_replaced_ms};
use iceberg::TableUpdate;
use iceberg::spec::{SnapshotLog, SnapshotRef, TableMetadata};
pub use search::around;
use serde_json::value::{RawValue, to_raw_value};
pub use trim::{SNAPSHOTS_BEFORE_FIRST_TRIM, SNAPSHOTS_PER_TRIM, Trim, Trimmed, ancestors};

use crate::error::{LakeError, Result};
use crate::io::ObjectIo;

/// If this property is `true`, snapshots move to history files and automatic maintenance expires them.
const MANAGED_PROPERTY: &str = "coldfront.history.managed";
/// The URL of the newest history file.
pub const FILE_PROPERTY: &str = "coldfront.history.file";
/// The entries up to this [`Entry::replaced_ms`] have expired.
const EXPIRED_PROPERTY: &str = "coldfront.history.expired-ms";

pub fn is_managed(metadata: &TableMetadata) -> bool {
    metadata.properties().get(MANAGED_PROPERTY).is_some_and(|value| value == "true")
}

/// Returns the URL of the newest history file, unless all history files have expired.
pub fn newest_file(metadata: &TableMetadata) -> Option<&str> {
    metadata
        .properties()
        .get(FILE_PROPERTY)
        .map(String::as_str)
        .filter(|url| last_replaced_ms(url) > expired_ms(metadata))
}

/// Returns true if the table has or had a history file.
pub fn was_trimmed(metadata: &TableMetadata) -> bool {
    metadata.properties().contains_key(FILE_PROPERTY)
}

/// Returns the [`Entry::replaced_ms`] up to which entries have expired.
pub fn expired_ms(metadata: &TableMetadata) -> i64 {
    metadata.properties().get(EXPIRED_PROPERTY).and_then(|value| value.parse().ok()).unwrap_or(0)
}

/// Returns the update that expires an entry and all before it.
pub fn expire_through(entry: &Entry) -> TableUpdate {
    TableUpdate::SetProperties {
        updates: HashMap::from([(EXPIRED_PROPERTY.to_owned(), entry.replaced_ms.to_string())]),
    }
}

/// Returns true if an update expires snapshots in the metadata or in history files.
pub(crate) fn is_expiry(update: &TableUpdate) -> bool {
    match update {
        TableUpdate::SetProperties { updates } => updates.contains_key(EXPIRED_PROPERTY),
        other => matches!(other, TableUpdate::RemoveSnapshots { .. }),
    }
}

/// The unexpired contents of a table's history files.
#[derive(Debug, Default)]
pub struct History {
    /// Oldest first. The metadata may list some of these snapshots too, for example because they are tagged.
    pub entries: Vec<Entry>,
    pub snapshot_log: Vec<SnapshotLog>,
    /// The history files that are missing or damaged.
    pub lost: Vec<String>,
    /// The first of those that fails its checksum.
    pub damage: Option<Damage>,
    files: Vec<String>,
}

impl History {
    pub async fn read(io: &dyn ObjectIo, metadata: &TableMetadata) -> Result<Self> {
        Self::read_back_to(io, metadata, None).await
    }

    /// Like [`Self::read`], but may omit the entries before the snapshot `oldest`.
    pub async fn read_back_to(io: &dyn ObjectIo, metadata: &TableMetadata, oldest: Option<i64>) -> Result<Self> {
        let mut walk = Walk::new(metadata);
        while !walk.next.is_empty() && !walk.history.entries.iter().any(|entry| Some(entry.id) == oldest) {
            let urls = std::mem::take(&mut walk.next);
            walk.read(io, urls).await?;
        }
        Ok(walk.finish(metadata))
    }

    /// Like [`Self::read`], with a function that returns the content of a file unless it is lost.
    pub(crate) fn read_with<E>(
        metadata: &TableMetadata,
        read: impl Fn(&str) -> Result<Option<Bytes>, E>,
    ) -> Result<Self, E> {
        let mut walk = Walk::new(metadata);
        while !walk.next.is_empty() {
            walk.advance(walk.next.iter().map(|url| read(url)).collect::<Result<_, E>>()?);
        }
        Ok(walk.finish(metadata))
    }

    /// Returns the history files that the current state of the table or an earlier one needs.
    pub fn files(&self) -> &[String] {
        &self.files
    }

    /// Returns the metadata with these snapshots put back. It is only for reading, and names no history file.
    pub fn restore(&self, metadata: &TableMetadata) -> Result<TableMetadata> {
        let restored = self.restored_json(metadata).and_then(|text| serde_json::from_str(&text));
        restored.map_err(|error| LakeError::Damaged {
            url: newest_file(metadata).unwrap_or_default().to_owned(),
            cause: error.to_string(),
        })
    }

    pub(crate) fn restored_json(&self, metadata: &TableMetadata) -> serde_json::Result<String> {
        let mut fields: BTreeMap<String, Box<RawValue>> = serde_json::from_str(&serde_json::to_string(metadata)?)?;
        let listed = fields.remove("snapshots");
        let mut known: HashSet<i64> = metadata.snapshots().map(|snapshot| snapshot.snapshot_id()).collect();
        let mut snapshots: Vec<&RawValue> =
            self.entries.iter().filter(|entry| known.insert(entry.id)).map(|entry| &*entry.snapshot).collect();
        snapshots.extend(serde_json::from_str::<Vec<&RawValue>>(listed.as_ref().map_or("[]", |list| list.get()))?);
        let snapshots = self.with_parents(snapshots)?;
        let mut seen = HashSet::new();
        let mut log: Vec<&SnapshotLog> = self.snapshot_log.iter().chain(metadata.history()).collect();
        log.retain(|entry| seen.insert((entry.snapshot_id, entry.timestamp_ms)));
        let current = metadata.current_snapshot_id();
        let is_earlier_state = self.entries.last().is_some_and(|last| Some(last.id) == current);
        if is_earlier_state && let Some(last) = log.iter().position(|entry| Some(entry.snapshot_id) == current) {
            log.truncate(last + 1);
        }
        // A gap in the log would make time travel choose the state before the gap.
        log.drain(..log.iter().rposition(|entry| !known.contains(&entry.snapshot_id)).map_or(0, |last| last + 1));
        if !is_earlier_state && self.has_gap_before(metadata) {
            log = metadata.history().iter().collect();
        }
        let mut properties = metadata.properties().clone();
        properties.remove(FILE_PROPERTY);
        fields.insert("snapshots".to_owned(), to_raw_value(&snapshots)?);
        fields.insert("snapshot-log".to_owned(), to_raw_value(&log)?);
        fields.insert("properties".to_owned(), to_raw_value(&properties)?);
        serde_json::to_string(&fields)
    }

    /// Gives their parents back to the snapshots whose catalog cleared the link when the parent moved to a history file.
    fn with_parents<'a>(&self, snapshots: Vec<&'a RawValue>) -> serde_json::Result<Vec<Cow<'a, RawValue>>> {
        let relink = |text: &'a RawValue| {
            if text.get().contains(r#""parent-snapshot-id":"#) {
                return Ok(Cow::Borrowed(text));
            }
            let mut snapshot: serde_json::Value = serde_json::from_str(text.get())?;
            let [id, sequence] = ["snapshot-id", "sequence-number"].map(|key| snapshot[key].as_i64().unwrap_or(0));
            let Some(parent) = self.parent_of(id, sequence) else { return Ok(Cow::Borrowed(text)) };
            snapshot["parent-snapshot-id"] = parent.into();
            to_raw_value(&snapshot).map(Cow::Owned)
        };
        snapshots.into_iter().map(relink).collect()
    }

    /// Returns the entry that a snapshot followed. Without a recorded link, only consecutive numbers show that.
    fn parent_of(&self, id: i64, sequence: i64) -> Option<i64> {
        let entry = self.entries[..self.entries.partition_point(|entry| entry.sequence_number < sequence)].last()?;
        entry.child.map_or(entry.sequence_number + 1 == sequence, |child| child == id).then_some(entry.id)
    }

    /// Returns true if the metadata does not continue the entries, because snapshots between them have expired.
    fn has_gap_before(&self, metadata: &TableMetadata) -> bool {
        let last = self.entries.last().map(|entry| entry.id);
        let parent = |s: &SnapshotRef| s.parent_snapshot_id().or(self.parent_of(s.snapshot_id(), s.sequence_number()));
        metadata.history().is_empty() || !metadata.snapshots().any(|snapshot| parent(snapshot) == last)
    }
}

/// Follows the history files from the newest to the oldest.
struct Walk {
    table: uuid::Uuid,
    expired_ms: i64,
    /// The files to read next, newest first.
    next: Vec<String>,
    /// Its lists are in reverse order until the walk has finished.
    history: History,
}

impl Walk {
    fn new(metadata: &TableMetadata) -> Self {
        let next = newest_file(metadata).map(str::to_owned).into_iter().collect();
        Self { table: metadata.uuid(), expired_ms: expired_ms(metadata), next, history: History::default() }
    }

    /// Continues with these files, which are in the order of [`Self::next`].
    async fn read(&mut self, io: &dyn ObjectIo, urls: Vec<String>) -> Result<()> {
        let contents = futures::future::try_join_all(urls.iter().map(|url| fetch(io, url))).await?;
        self.next = urls;
        self.advance(contents);
        Ok(())
    }

    fn advance(&mut self, contents: Vec<Option<Bytes>>) {
        let (urls, history) = (std::mem::take(&mut self.next), &mut self.history);
        let unread = self.expired_ms.saturating_add(1)..urls.last().map_or(0, |url| last_replaced_ms(url));
        for (url, content) in urls.into_iter().zip(contents) {
            let Some(file) = content.as_ref().and_then(|content| HistoryFile::decode(&url, content, self.table)) else {
                history.damage = history.damage.take().or_else(|| seal::verify(&url, &content?).err());
                history.lost.push(url);
                continue;
            };
            history.files.push(url);
            history.files.extend(file.replaces.into_iter().filter(|url| last_replaced_ms(url) > self.expired_ms));
            history.entries.extend(file.entries.into_iter().rev().filter(|entry| entry.replaced_ms > self.expired_ms));
            if history.lost.is_empty() {
                history.snapshot_log.extend(file.snapshot_log.into_iter().rev());
            }
            self.next = file.earlier.into_iter().rev().filter(|url| unread.contains(&last_replaced_ms(url))).collect();
        }
    }

    fn finish(mut self, metadata: &TableMetadata) -> History {
        // A standby or a recovered server may see an earlier state of the table, but with the current properties.
        self.history.entries.retain(|entry| entry.sequence_number <= metadata.last_sequence_number());
        self.history.entries.reverse();
        self.history.snapshot_log.reverse();
        self.history
    }
}

/// Returns the content of a history file, or `None` if it is missing.
pub(crate) async fn fetch(io: &dyn ObjectIo, url: &str) -> Result<Option<Bytes>> {
    match io.get(url).await {
        Err(error) if error.is_missing() => Ok(None),
        other => other.map(Some),
    }
}

/// Returns the metadata with all unexpired snapshots. See [`History::restore`].
pub async fn complete(io: &dyn ObjectIo, metadata: &Arc<TableMetadata>) -> Result<Arc<TableMetadata>> {
    back_to(io, metadata, None).await
}

/// Like [`complete`], but may omit the snapshots before `oldest`. For a recent snapshot it reads at most one file.
pub async fn back_to(
    io: &dyn ObjectIo,
    metadata: &Arc<TableMetadata>,
    oldest: Option<i64>,
) -> Result<Arc<TableMetadata>> {
    let reaches_oldest = |head| ancestors(metadata, head).any(|snapshot| Some(snapshot.snapshot_id()) == oldest);
    if newest_file(metadata).is_none() || metadata.current_snapshot_id().is_some_and(reaches_oldest) {
        return Ok(metadata.clone());
    }
    History::read_back_to(io, metadata, oldest).await?.restore(metadata).map(Arc::new)
}

/// Looks for an unexpired snapshot in the metadata and then in the history files.
pub async fn find(io: &dyn ObjectIo, metadata: &TableMetadata, id: i64) -> Result<Option<SnapshotRef>> {
    if let Some(snapshot) = metadata.snapshot_by_id(id) {
        return Ok(Some(snapshot.clone()));
    }
    let history = History::read_back_to(io, metadata, Some(id)).await?;
    history.entries.iter().find(|entry| entry.id == id).map(|entry| entry.snapshot().map(Arc::new)).transpose()
}
