//! Writes and reads the [history files](crate::history) of a table in the embedded lake.

use std::collections::BTreeSet;

use iceberg::TableUpdate;
use iceberg::spec::{MAIN_BRANCH, TableMetadata};
use serde_json::Value;

use crate::embedded::contents::{damaged, unless_lost};
use crate::embedded::{Error, Files, Result};
use crate::history::{self, FILE_PROPERTY, History, Trim};
use crate::metadata::{Refs, now_ms, unknown};

impl Files {
    /// Writes a durable history file if one is due, and returns the updates to append to a commit on `base`.
    pub(super) fn trim(
        &self,
        location: &str,
        base: &TableMetadata,
        commit: &[TableUpdate],
    ) -> Result<Vec<TableUpdate>> {
        let adds_snapshot = commit.iter().any(|update| matches!(update, TableUpdate::AddSnapshot { .. }));
        let sets_other_ref = |update: &TableUpdate| matches!(update, TableUpdate::SetSnapshotRef { ref_name, .. } if ref_name != MAIN_BRANCH);
        // Reading the references costs a request, so a first plan does without them.
        if !adds_snapshot
            || commit.iter().any(sets_other_ref)
            || Trim::plan(base, &Default::default(), now_ms()).is_none()
        {
            return Ok(Vec::new());
        }
        let Refs { refs } = serde_json::from_slice(&self.read(location)?).map_err(|_| damaged(location))?;
        let Some(trim) = Trim::plan(base, &refs, now_ms()) else { return Ok(Vec::new()) };
        let previous = history::newest_file(base).map(|url| self.history_file(url)).transpose()?.flatten();
        let trimmed = trim.finish(previous.as_deref()).map_err(|error| Error::Broken(error.to_string()))?;
        self.write(&trimmed.url, &trimmed.content)?;
        self.sync(&BTreeSet::from([trimmed.url]))?;
        Ok(trimmed.updates)
    }

    fn history_file(&self, url: &str) -> Result<Option<bytes::Bytes>> {
        let location = self.resolve(url);
        if self.contains(&location) { unless_lost(self.read(&location).map(Into::into)) } else { Ok(None) }
    }

    /// Returns the missing or damaged history files of a metadata file.
    pub fn lost_history(&self, location: &str) -> Result<Vec<String>> {
        let json = self.json(&self.resolve(location))?;
        if json["properties"][FILE_PROPERTY].is_null() {
            return Ok(Vec::new());
        }
        let metadata = unknown::from_json(&json).map_err(|_| damaged(location))?;
        let history = History::read_with(&metadata, |url| self.history_file(url))?;
        Ok(history.lost.iter().map(|url| self.resolve(url)).collect())
    }

    /// Reads a metadata file, and puts the snapshots of its history files back. Also returns the locations of those files.
    pub(crate) fn json_with_history(&self, location: &str) -> Result<(Value, Vec<String>)> {
        let mut json = self.json(location)?;
        if json["properties"][FILE_PROPERTY].is_null() {
            return Ok((json, Vec::new()));
        }
        let metadata = unknown::from_json(&json).map_err(|_| damaged(location))?;
        let history = History::read_with(&metadata, |url| self.history_file(url))?;
        let restored = history.restored_json(&metadata).and_then(|text| serde_json::from_str::<Value>(&text));
        let mut restored = restored.map_err(|_| damaged(location))?;
        for field in ["snapshots", "snapshot-log"] {
            json[field] = restored[field].take();
        }
        json["properties"].as_object_mut().and_then(|properties| properties.remove(FILE_PROPERTY));
        Ok((json, history.files().iter().map(|url| self.resolve(url)).collect()))
    }
}
