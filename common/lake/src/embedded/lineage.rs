//! Tells the metadata files that led to a table's current one from those of other commits. No time is compared.
//!
//! Each commit increases the number in the file's name by one. A file with a higher number than the current one is
//! therefore a *stray*, and so are all but one of the files that share a number. The metadata log of a successor says
//! which one. Old files are removed in the order of their numbers, so the only file with an earlier number is no stray.

use std::collections::{BTreeMap, HashSet};

use serde_json::Value;

use crate::embedded::contents::{strings, unless_lost};
use crate::embedded::relocate::RELOCATED_FROM;
use crate::embedded::{Files, Result, version};

/// Returns the last part of a location, which stays the same when the warehouse moves.
pub fn file_name(location: &str) -> &str {
    location.rsplit('/').next().unwrap_or(location)
}

/// The metadata files that are known to have been current.
#[derive(Default)]
struct Ancestors {
    names: HashSet<String>,
    versions: HashSet<u32>,
}

impl Ancestors {
    fn add(&mut self, location: &str) {
        self.names.insert(file_name(location).to_owned());
        self.versions.insert(version(location));
    }

    fn add_predecessors(&mut self, metadata: &Value) {
        let log = strings(metadata, "metadata-log", "metadata-file");
        log.into_iter().chain(metadata["properties"][RELOCATED_FROM].as_str()).for_each(|file| self.add(file));
    }
}

impl Files {
    /// Returns the strays among the metadata files beside `current`, newest first. A lost table has none.
    pub fn strays(&self, current: &str, listed: Vec<String>) -> Result<Vec<String>> {
        let Some(head) = unless_lost(self.json(current))? else { return Ok(Vec::new()) };
        let mut by_version: BTreeMap<u32, Vec<String>> = BTreeMap::new();
        listed.into_iter().for_each(|file| by_version.entry(version(&file)).or_default().push(file));
        let mut ancestors = Ancestors::default();
        ancestors.add(current);
        ancestors.add_predecessors(&head);
        let (mut strays, mut successor) = (Vec::new(), None::<String>);
        for (number, files) in by_version.into_iter().rev() {
            if number < version(current) && !ancestors.versions.contains(&number) {
                if let [only] = &files[..] {
                    ancestors.add(only);
                } else if let Some(successor) = successor.take()
                    && let Some(metadata) = unless_lost(self.json(&successor))?
                    && metadata["table-uuid"] == head["table-uuid"]
                {
                    ancestors.add_predecessors(&metadata);
                }
            }
            for file in files {
                match ancestors.names.contains(file_name(&file)) {
                    true => successor = Some(file),
                    false => strays.push(file),
                }
            }
        }
        Ok(strays)
    }

    /// Returns the first of the strays that is a commit to the table. That excludes a file that is gone or was never
    /// finished, the file of another table in the same directory, and a mere copy of a file that has been current.
    pub fn first_commit(&self, current: &str, strays: Vec<String>) -> Result<Option<String>> {
        let Some(head) = unless_lost(self.json(current))? else { return Ok(None) };
        for stray in strays {
            if let Some(metadata) = unless_lost(self.json(&stray))?
                && metadata["table-uuid"] == head["table-uuid"]
                && !self.is_copy(&metadata, &head)?
            {
                return Ok(Some(stray));
            }
        }
        Ok(None)
    }

    /// Whether `metadata` equals `head` or one of the files in its log.
    fn is_copy(&self, metadata: &Value, head: &Value) -> Result<bool> {
        let log = head["metadata-log"].as_array().into_iter().flatten();
        let candidates = log.filter(|entry| entry["timestamp-ms"] == metadata["last-updated-ms"]);
        for file in candidates.filter_map(|entry| entry["metadata-file"].as_str()).filter(|file| self.contains(file)) {
            if unless_lost(self.json(file))?.as_ref() == Some(metadata) {
                return Ok(true);
            }
        }
        Ok(metadata == head)
    }
}
