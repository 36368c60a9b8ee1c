//! Repairs the metadata of a table whose warehouse was moved, renamed or restored from a backup.
//!
//! Iceberg metadata holds absolute paths. Relocation writes new metadata beside the old and changes no existing file, so nothing
//! takes effect until PostgreSQL commits the name of the new metadata file.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use coldfront_core::checksum::seal;
use coldfront_core::warehouse::stub_file;
use serde_json::{Value, json};

use crate::embedded::contents::{STATISTICS, damaged, unless_lost};
use crate::embedded::directory::{local, unreadable};
use crate::embedded::layout::{DATA_PATH, METADATA_PATH, entries, short_name, short_path};
use crate::embedded::next::version;
use crate::embedded::rewrite::Rewriter;
use crate::embedded::{Error, Files, Result};

/// The table property that names the last metadata file before a relocation, so that a purge finds the replaced files.
pub const RELOCATED_FROM: &str = "coldfront.relocated-from";

/// The table property that names the warehouse of that file, unless it was a default warehouse.
pub const FORMER_WAREHOUSE: &str = "coldfront.former-warehouse";

/// The databases of a server share the default warehouse. One of them must not rename files while another resolves their names.
pub fn exclusive() -> MutexGuard<'static, ()> {
    static LOCK: Mutex<()> = Mutex::new(());
    LOCK.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Files {
    /// Returns a metadata file that has the snapshots of `location` and names all files by their current paths.
    pub fn relocate(&self, location: &str) -> Result<String> {
        let _exclusive = exclusive();
        let source = self.resolve(location);
        let (mut metadata, _) = self.json_with_history(&source)?;
        let old_table = metadata["location"].as_str().unwrap_or_default().trim_end_matches('/').to_owned();
        let (Some(relative), Some((directory, _))) = (self.relative(&old_table), source.rsplit_once('/')) else {
            return Ok(source);
        };
        let is_renamed = directory == format!("{}/{}", self.root, short_name(relative));
        if !is_renamed && self.former_root.is_none() && self.contains(&old_table) {
            return Ok(source);
        }
        let table = if is_renamed { directory.to_owned() } else { format!("{}/{relative}", self.root) };
        self.make_table(&table)?;
        let mut rewriter = Rewriter::new(self, &table, directory);
        let current = metadata["current-snapshot-id"].clone();
        for snapshot in items(&mut metadata, "snapshots") {
            let list = snapshot["manifest-list"].as_str().ok_or_else(|| damaged(&source))?.to_owned();
            snapshot["manifest-list"] = match rewriter.manifest_list(&list) {
                // A damaged old snapshot must not make the current one unreadable.
                Err(Error::Lost(_)) if snapshot["snapshot-id"] != current => {
                    format!("{directory}/lost-{}.avro", rewriter.name(&list)).into()
                }
                other => other?.into(),
            };
        }
        for list in STATISTICS {
            for path in items(&mut metadata, list).filter_map(|file| file.get_mut("statistics-path")) {
                *path = self.resolve(path.as_str().unwrap_or_default()).into();
            }
        }
        let mut properties = metadata["properties"].as_object().cloned().unwrap_or_default();
        for (_, url) in properties.iter_mut().filter(|(key, _)| key.starts_with(crate::vectors::CENTROIDS_PREFIX)) {
            *url = self.resolve(url.as_str().unwrap_or_default()).into();
        }
        properties.remove(DATA_PATH);
        properties.insert(METADATA_PATH.to_owned(), directory.into());
        properties.insert(RELOCATED_FROM.to_owned(), location.into());
        properties.extend(self.former_root.iter().map(|root| (FORMER_WAREHOUSE.to_owned(), root.as_str().into())));
        metadata["properties"] = properties.into();
        metadata["location"] = table.as_str().into();
        // The log names files of the original, which a client that trims the log would remove.
        metadata["metadata-log"] = json!([]);
        let new = format!("{directory}/{:05}-{}.metadata.json", version(&source) + 1, rewriter.name(&source));
        self.replace(&new, &seal::seal_json(&new, metadata.to_string().as_bytes()))?;
        self.sync(&rewriter.copies.into_values().map(|copy| copy.path).chain([new.clone()]).collect())?;
        Ok(new)
    }

    /// Finds the newest metadata file before a lost one whose current snapshot has all its files, and returns it with the data
    /// files of that snapshot. Only a warehouse in a directory is searched.
    pub fn newest_intact(&self, lost: &str, table_uuid: &str) -> Result<Option<(String, BTreeSet<String>)>> {
        let renamed = self.relative(lost).and_then(short_path).map(|short| format!("{}/{short}", self.root));
        let mut candidates = Vec::new();
        for file in renamed.into_iter().chain([self.resolve(lost)]).filter(|file| self.contains(file)) {
            let Some(directory) = local(&file).parent() else { continue };
            let found = entries(directory).map_err(|error| unreadable(directory, &error))?;
            candidates.extend(found.iter().filter_map(|path| path.to_str()).map(str::to_owned));
        }
        candidates.retain(|file| file.ends_with(".metadata.json") && version(file) < version(lost));
        // If two files have the same number, the earlier one belongs to a commit that failed.
        candidates.sort_by_cached_key(|file| (version(file), local(file).metadata().and_then(|m| m.modified()).ok()));
        for candidate in candidates.into_iter().rev() {
            if let Some(metadata) =
                unless_lost(self.json(&candidate))?.filter(|found| found["table-uuid"] == table_uuid)
                && let Some(live) = unless_lost(self.live_files(&metadata))?
                && live.iter().all(|file| local(file).exists() || stub_file::exists_for(local(file)))
            {
                return Ok(Some((candidate, live)));
            }
        }
        Ok(None)
    }

    fn live_files(&self, metadata: &Value) -> Result<BTreeSet<String>> {
        let mut snapshots = metadata["snapshots"].as_array().into_iter().flatten();
        let current = snapshots.find(|snapshot| snapshot["snapshot-id"] == metadata["current-snapshot-id"]);
        let mut live = BTreeSet::new();
        if let Some(list) = current.and_then(|snapshot| snapshot["manifest-list"].as_str()) {
            for manifest in self.children(&self.resolve(list))? {
                live.extend(self.children(&manifest)?);
            }
        }
        Ok(live)
    }
}

fn items<'a>(metadata: &'a mut Value, list: &str) -> impl Iterator<Item = &'a mut Value> + use<'a> {
    metadata.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten()
}
