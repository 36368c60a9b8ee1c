//! Finds the files that a table's metadata names.

use std::collections::BTreeSet;

use coldfront_core::checksum::seal;
use serde_json::Value;

use crate::embedded::{Error, Files, Result};
use crate::manifest::container::Container;
use crate::manifest::field;

/// The status of a manifest entry whose file is no longer part of the table.
pub const DELETED: i64 = 2;
/// The lists of statistics files in a table's metadata.
pub const STATISTICS: [&str; 2] = ["statistics", "partition-statistics"];

impl Files {
    /// Reads a metadata file as JSON, which keeps the fields that the `iceberg` crate does not know.
    pub fn json(&self, location: &str) -> Result<Value> {
        let parsed = serde_json::from_slice::<Value>(&self.read(location)?).ok();
        let mut metadata = parsed.filter(|json| json["location"].is_string()).ok_or_else(|| damaged(location))?;
        // The checksum describes the file, and not the table.
        metadata.as_object_mut().and_then(|members| members.remove(seal::KEY));
        Ok(metadata)
    }

    pub(crate) fn avro(&self, location: &str) -> Result<Container> {
        Container::parse(&self.read(location)?).ok_or_else(|| damaged(location))
    }

    /// The manifests of a manifest list, or the live files of a manifest, at their current locations.
    pub(crate) fn children(&self, location: &str) -> Result<BTreeSet<String>> {
        let records = self.avro(location)?.records;
        let live = records.iter().filter(|record| record.long(field::STATUS) != Some(DELETED));
        let paths =
            live.filter_map(|record| record.text(field::MANIFEST_PATH).or_else(|| record.text(field::FILE_PATH)));
        Ok(paths.map(|path| self.resolve(&path)).collect())
    }

    /// The [children](Self::children) of those of the files that are in the warehouse and not lost.
    pub(crate) fn children_of_all(&self, parents: &BTreeSet<String>) -> Result<BTreeSet<String>> {
        let mut all = BTreeSet::new();
        for parent in parents.iter().filter(|parent| self.contains(parent)) {
            all.extend(unless_lost(self.children(parent))?.unwrap_or_default());
        }
        Ok(all)
    }

    /// Whether a metadata file is missing or damaged. A store that cannot be reached is an error instead.
    pub fn is_lost(&self, location: &str) -> Result<bool> {
        Ok(unless_lost(self.json(&self.resolve(location)))?.is_none())
    }
}

/// The string `key` of each object in the array `list`.
pub fn strings<'a>(metadata: &'a Value, list: &str, key: &'a str) -> Vec<&'a str> {
    metadata[list].as_array().into_iter().flatten().filter_map(|item| item[key].as_str()).collect()
}

pub fn unless_lost<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(Error::Lost(_)) => Ok(None),
        other => other.map(Some),
    }
}

pub fn damaged(location: &str) -> Error {
    Error::Lost(format!("{location} in the warehouse is damaged"))
}
