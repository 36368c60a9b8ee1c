//! One table's part of a commit, and what the table's metadata proves about its outcome.
//!
//! Everything is plain JSON, so that this also works for tables and updates that the `iceberg` crate cannot parse.

use coldfront_core::commit::{Stamp, Tag};
use serde::Serialize;
use serde_json::{Value, json};

use super::TableId;
use super::acknowledged::TableVersion;
use super::history::{self, Link};
use crate::error::{LakeError, Result};

/// Requirements on an identifier that normally only grows: the name in the requirement, and that in the metadata.
const COUNTERS: [(&str, &str); 5] = [
    ("current-schema-id", "current-schema-id"),
    ("default-spec-id", "default-spec-id"),
    ("default-sort-order-id", "default-sort-order-id"),
    ("last-assigned-field-id", "last-column-id"),
    ("last-assigned-partition-id", "last-partition-id"),
];

/// The changes to one table, in the format of the REST protocol.
#[derive(Debug, Clone, Serialize)]
pub struct TableCommit {
    #[serde(rename = "identifier")]
    pub table: TableId,
    pub requirements: Vec<Value>,
    pub updates: Vec<Value>,
}

/// What a table that was read back proves about a commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Evidence {
    Applied,
    /// The commit is not visible, but may still be applied.
    Pending,
    /// The commit was not applied, and the table no longer meets its requirements.
    Superseded,
    /// The commit leaves no recognizable trace, or the history that would contain it has a gap.
    Inconclusive,
    /// Only some tables of a transaction show the commit.
    Partial,
}

impl TableCommit {
    pub fn new(table: TableId, requirements: &[impl Serialize], updates: &[impl Serialize]) -> Result<Self> {
        let invalid = |error| LakeError::Refused(format!("could not serialize a commit to {table}: {error}"));
        let requirements = requirements.iter().map(serde_json::to_value).collect::<Result<_, _>>().map_err(invalid)?;
        let updates = updates.iter().map(serde_json::to_value).collect::<Result<_, _>>().map_err(invalid)?;
        Ok(Self { table, requirements, updates })
    }

    pub fn creates(&self) -> bool {
        self.requirements.iter().any(|requirement| requirement["type"] == "assert-create")
    }

    /// Returns true for commits that are sent to the table's own endpoint: creations, which many catalogs reject in a
    /// transaction, and compactions, which never belong to one.
    pub fn stands_alone(&self) -> bool {
        self.creates()
            || self.last("add-snapshot").is_some_and(|update| update["snapshot"]["summary"]["operation"] == "replace")
    }

    pub fn adds_snapshot(&self) -> bool {
        self.last("add-snapshot").is_some()
    }

    /// Returns the commit as it is sent. Iceberg for Java before 1.9 accepts only one snapshot in each removal.
    pub(super) fn with_single_removals(&self) -> Self {
        let updates = self.updates.iter().flat_map(|update| match update["snapshot-ids"].as_array() {
            Some(ids) => ids.iter().map(|id| json!({"action": update["action"], "snapshot-ids": [id]})).collect(),
            None => vec![update.clone()],
        });
        Self { table: self.table.clone(), requirements: self.requirements.clone(), updates: updates.collect() }
    }

    /// Returns true if sending the commit twice applies it at most once.
    pub(super) fn is_guarded(&self) -> bool {
        self.creates() || self.base().is_some()
    }

    /// Returns true if the commit can be recognized in the table afterwards.
    pub(super) fn is_traceable(&self) -> bool {
        self.is_in(&Value::Null).is_some()
    }

    pub(super) fn version(&self) -> TableVersion {
        let number = self.last("add-snapshot").and_then(|update| update["snapshot"]["sequence-number"].as_i64());
        TableVersion { table_uuid: self.new_uuid().map(str::to_owned), last_sequence_number: number.unwrap_or(0) }
    }

    /// `metadata` is null if the table does not exist.
    pub(super) fn evidence(&self, metadata: &Value) -> Evidence {
        match self.is_in(metadata) {
            Some(true) => Evidence::Applied,
            Some(false) if !self.is_stale(metadata) => Evidence::Pending,
            Some(false) if self.would_show_in(metadata) => Evidence::Superseded,
            _ => Evidence::Inconclusive,
        }
    }

    fn last(&self, action: &str) -> Option<&Value> {
        self.updates.iter().rfind(|update| update["action"] == action)
    }

    fn new_uuid(&self) -> Option<&str> {
        self.last("assign-uuid").filter(|_| self.creates())?["uuid"].as_str()
    }

    /// Returns the snapshot that the main branch is required to be at, if there is such a requirement.
    pub(super) fn base(&self) -> Option<Option<i64>> {
        let is_on_main = |r: &&Value| r["type"] == "assert-ref-snapshot-id" && r["ref"] == "main";
        self.requirements.iter().find(is_on_main).map(|requirement| snapshot_id(&requirement["snapshot-id"]))
    }

    fn is_in(&self, metadata: &Value) -> Option<bool> {
        if let Some(update) = self.last("add-snapshot") {
            let id = update["snapshot"]["snapshot-id"].as_i64()?;
            return Some(links(metadata).any(|link| link.id == id || link.parent == Some(id)));
        }
        if let Some(update) = self.last("remove-snapshots") {
            let ids = update["snapshot-ids"].as_array()?;
            return Some(!metadata.is_null() && !links(metadata).any(|link| ids.contains(&link.id.into())));
        }
        if let Some(uuid) = self.new_uuid() {
            return Some(metadata["table-uuid"] == uuid);
        }
        // Stamps and tags have unique values.
        let mut properties = self.last("set-properties")?["updates"].as_object()?.iter();
        let (key, value) = properties.find(|(key, _)| key.starts_with(Stamp::KEY_PREFIX) || *key == Tag::PROPERTY)?;
        Some(metadata["properties"][key] == *value)
    }

    /// Returns true if the table has advanced to a state that violates a requirement. A state that merely differs does
    /// not count, since it may be an older one from a lagging replica.
    fn is_stale(&self, metadata: &Value) -> bool {
        if metadata.is_null() || self.creates() {
            return !metadata.is_null();
        }
        let Some(base) = self.base() else { return false };
        if snapshot_id(&metadata["current-snapshot-id"]) != base {
            let own = self.version().last_sequence_number;
            return base.is_none_or(|base| links(metadata).any(|link| link.id == base || link.parent == Some(base)))
                || (own > 0 && metadata["last-sequence-number"].as_i64() >= Some(own));
        }
        // A commit to another branch has taken the sequence number. Catalogs check it only if the snapshot has a parent.
        let first = self.updates.iter().find_map(|update| update["snapshot"]["sequence-number"].as_i64());
        if base.is_some() && first > Some(0) && metadata["last-sequence-number"].as_i64() >= first {
            return true;
        }
        self.requirements.iter().any(|required| match required["ref"].as_str() {
            // The tag comes and goes, so a delayed commit could still meet that requirement.
            Some(name) if name == "main" || name.starts_with(Tag::NAME) => false,
            Some(name) => metadata["refs"][name]["snapshot-id"] != required["snapshot-id"],
            None => COUNTERS
                .iter()
                .any(|(name, field)| required[name].is_i64() && metadata[field].as_i64() > required[name].as_i64()),
        })
    }

    /// Returns true if a table that has advanced would still show this commit, had it been applied.
    fn would_show_in(&self, metadata: &Value) -> bool {
        self.last("add-snapshot").is_none()
            || self.new_uuid().is_some_and(|uuid| metadata["table-uuid"] != uuid)
            || history::is_complete(
                links(metadata),
                snapshot_id(&metadata["current-snapshot-id"]),
                self.base().flatten(),
            )
    }
}

/// Old writers use -1 for "no snapshot".
fn snapshot_id(value: &Value) -> Option<i64> {
    value.as_i64().filter(|id| *id != -1)
}

fn links(metadata: &Value) -> impl Iterator<Item = Link> {
    metadata["snapshots"].as_array().into_iter().flatten().filter_map(|snapshot| {
        Some(Link {
            id: snapshot["snapshot-id"].as_i64()?,
            parent: snapshot_id(&snapshot["parent-snapshot-id"]),
            sequence_number: snapshot["sequence-number"].as_i64().unwrap_or(0),
        })
    })
}
