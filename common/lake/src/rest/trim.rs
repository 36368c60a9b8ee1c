//! Adds the updates of [`Trim`] to commits when they are sent, so that they also fit a delayed or rebased commit.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use iceberg::spec::MAIN_BRANCH;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Client, TableCommit, TableId};
use crate::error::{LakeError, Result};
use crate::history::{self, SNAPSHOTS_BEFORE_FIRST_TRIM, SNAPSHOTS_PER_TRIM, Trim};
use crate::metadata::{Refs, now_ms, unknown};

/// The sequence number at which each table was last considered, since doing so costs a request.
#[derive(Default)]
pub(super) struct TrimSchedule(Mutex<HashMap<TableId, i64>>);

impl TrimSchedule {
    fn is_due(&self, commit: &TableCommit) -> bool {
        let number = commit.version().last_sequence_number;
        let mut considered = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = number > SNAPSHOTS_BEFORE_FIRST_TRIM as i64
            && considered.get(&commit.table).is_none_or(|last| number.abs_diff(*last) >= SNAPSHOTS_PER_TRIM as u64);
        if is_due {
            considered.insert(commit.table.clone(), number);
        }
        is_due
    }
}

impl Client {
    /// Returns the commits with any additional updates, and the history files that were written for those.
    pub(super) async fn with_trims(&self, tables: &[TableCommit]) -> (Vec<TableCommit>, Vec<String>) {
        let (mut tables, mut written) = (tables.to_vec(), Vec::new());
        for commit in &mut tables {
            if !self.stores.lake.is_embedded() && self.trims.is_due(commit) {
                match self.trim(commit).await {
                    Ok(url) => written.extend(url),
                    Err(error) => tracing::warn!(table = %commit.table, %error, "could not write a history file"),
                }
            }
        }
        (tables, written)
    }

    async fn trim(&self, commit: &mut TableCommit) -> Result<Option<String>> {
        let response: Value = self.parse(&commit.table.to_string(), &self.load(&commit.table).await?)?;
        let table = &response["metadata"];
        let (Ok(metadata), Ok(Refs { refs })) = (unknown::from_json(table), Refs::deserialize(table)) else {
            return Ok(None);
        };
        let sets_other_ref =
            |update: &Value| update["action"] == "set-snapshot-ref" && update["ref-name"] != MAIN_BRANCH;
        if commit.base() != Some(metadata.current_snapshot_id()) || commit.updates.iter().any(sets_other_ref) {
            return Ok(None);
        }
        let Some(trim) = Trim::plan(&metadata, &refs, now_ms()) else { return Ok(None) };
        let previous = match history::newest_file(&metadata) {
            Some(url) => history::fetch(&*self.stores, url).await?,
            None => None,
        };
        let trimmed = trim.finish(previous.as_deref()).map_err(|error| LakeError::Refused(error.to_string()))?;
        self.stores.put(&trimmed.url, trimmed.content.into()).await?;
        commit.updates.extend(trimmed.updates.iter().map(|update| json!(update)));
        Ok(Some(trimmed.url))
    }

    /// Adds the snapshots since `base` that later commits have moved to history files, so that the outcome of a commit
    /// on that base can be determined.
    pub async fn restore_snapshots(&self, metadata: &mut Value, base: Option<i64>) -> Result<()> {
        if metadata["properties"][history::FILE_PROPERTY].is_string()
            && let Ok(parsed) = unknown::from_json(metadata)
        {
            let restored = history::back_to(&*self.stores, &Arc::new(parsed), base).await?;
            metadata["snapshots"] = json!(*restored)["snapshots"].take();
        }
        Ok(())
    }
}
