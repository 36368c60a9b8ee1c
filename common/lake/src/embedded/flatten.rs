//! Keeps partition directories out of the short layout.
//!
//! DuckDB always writes the files of a partitioned table to directories that are named after the partition values, so their paths
//! have no length limit. It is told to write below `pgsql_tmp`, which base backups skip, and the commit moves the files to `data`.

use std::fs;
use std::path::Path;

use serde_json::Value;

use crate::embedded::directory::unwritable;
use crate::embedded::layout::DATA_PATH;
use crate::embedded::rewrite::Rewriter;
use crate::embedded::{Files, Result};

/// `coldfront._follow_catalog_change()` applies the same renaming to the rows of a delta.
const STAGING: &str = "pgsql_tmp";

impl Files {
    /// Returns the content of a metadata file as DuckDB has to see it.
    pub fn with_staging_path(&self, content: Vec<u8>) -> Vec<u8> {
        // Only partition and sort fields have this key. Tables without it are not parsed.
        if !self.is_in_data_directory || !std::str::from_utf8(&content).is_ok_and(|text| text.contains("\"source-id\""))
        {
            return content;
        }
        let Ok(mut metadata) = serde_json::from_slice::<Value>(&content) else { return content };
        let mut specs = metadata["partition-specs"].as_array().into_iter().flatten();
        let is_partitioned =
            specs.any(|spec| spec["spec-id"] == metadata["default-spec-id"] && spec["fields"].get(0).is_some());
        let properties = &metadata["properties"];
        let is_short = properties[crate::embedded::layout::METADATA_PATH] == metadata["location"]
            && properties[DATA_PATH].is_null();
        let Some(location) = metadata["location"].as_str().filter(|_| is_short && is_partitioned) else {
            return content;
        };
        let staging = format!("{location}/{STAGING}");
        metadata["properties"][DATA_PATH] = staging.into();
        metadata.to_string().into_bytes()
    }

    /// Moves the staged files of a commit, and changes its table updates to match. Each new file is added to `created`, even if
    /// the call fails.
    pub fn flatten(&self, updates: &mut [Value], created: &mut Vec<String>) -> Result<()> {
        if !self.is_in_data_directory {
            return Ok(());
        }
        // When DuckDB creates a table, it commits the properties that it was shown. Other writers must not see this one.
        for properties in updates.iter_mut().filter_map(|update| update.get_mut("updates")?.as_object_mut()) {
            properties
                .retain(|key, value| key != DATA_PATH || !value.as_str().is_some_and(|path| path.ends_with(STAGING)));
        }
        let mut snapshots: Vec<&mut Value> =
            updates.iter_mut().filter_map(|update| update.get_mut("snapshot")).collect();
        let list_of = |snapshot: &Value| snapshot["manifest-list"].as_str().unwrap_or_default().to_owned();
        let first = snapshots.first().map(|snapshot| list_of(snapshot)).unwrap_or_default();
        let Some((table, _)) = first.rsplit_once('/') else { return Ok(()) };
        let staging = format!("{table}/{STAGING}/");
        if !Path::new(&staging).exists() {
            return Ok(());
        }
        let new_path = |path: &str| match path.rsplit_once('/') {
            Some((_, name)) if path.starts_with(&staging) && self.contains(path) => format!("{table}/data/{name}"),
            _ => path.to_owned(),
        };
        let source = |path: &str| path.to_owned();
        let mut rewriter = Rewriter::new(self, table, table, &new_path, &source);
        rewriter.only_snapshots =
            Some(snapshots.iter().filter_map(|snapshot| snapshot["snapshot-id"].as_i64()).collect());
        let rewritten: Result<()> = snapshots.iter_mut().try_for_each(|snapshot| {
            snapshot["manifest-list"] = rewriter.manifest_list(&list_of(snapshot))?.into();
            Ok(())
        });
        created.extend(rewriter.copies.values().map(|copy| copy.path.clone()));
        rewritten?;
        for staged in &rewriter.moved {
            let new = new_path(staged);
            fs::rename(staged, &new).map_err(|error| unwritable(Path::new(&new), &error))?;
            created.push(new);
        }
        rewriter.copies.keys().for_each(|replaced| self.forget(replaced));
        Ok(())
    }
}
