//! Finds the files that a commit has added to a table, by comparing two of its metadata files.
//!
//! The default warehouse logs these files, so none may be missed, whichever program wrote the commit. Naming a file that
//! is not new costs only space in the WAL. The work follows the size of the commit, and not that of the table.

use std::collections::{BTreeSet, HashSet};

use serde_json::Value;

use crate::embedded::contents::{DELETED, STATISTICS, strings, unless_lost};
use crate::embedded::directory::PARTS;
use crate::embedded::files::outside;
use crate::embedded::relocate::RELOCATED_FROM;
use crate::embedded::{Files, Result};
use crate::history::FILE_PROPERTY;
use crate::manifest::field;
use crate::metadata::summary::RESTORED_SNAPSHOT;

/// The status of a manifest entry whose file was added by the manifest's own snapshot.
const ADDED: i64 = 1;

impl Files {
    /// Returns the locations that the metadata file `to` needs and `from` did not. A location that ends with a slash is
    /// a directory. Earlier files that are lost are passed over, together with those that they name. A new manifest that
    /// cannot be read is an error, because its data files would silently stay unprotected.
    pub fn added_files(&self, from: Option<&str>, to: &str) -> Result<BTreeSet<String>> {
        if !self.contains(to) {
            return Err(outside(to, &self.root));
        }
        let Some(new) = unless_lost(self.json(to))? else { return Ok(BTreeSet::new()) };
        let source = from.map(|from| self.resolve(from)).filter(|source| self.contains(source));
        let old = source.as_deref().map(|source| unless_lost(self.json(source))).transpose()?.flatten();
        let mut added = match (source, old.filter(|old| old["table-uuid"] == new["table-uuid"])) {
            // A relocation rewrites the manifests of all snapshots, and keeps their IDs and sequence numbers.
            (Some(source), Some(old)) if new["properties"][RELOCATED_FROM] != old["properties"][RELOCATED_FROM] => {
                &self.all_files(to)? - &self.all_files(&source)?
            }
            (Some(source), Some(old)) => {
                let mut added = &self.auxiliary_files(&new) - &self.auxiliary_files(&old);
                added.remove(&source);
                added.extend(self.files_of_new_snapshots(&old, &new)?);
                &added - &self.restored_files(&source, &old, &new)?
            }
            _ => self.all_files(to)?,
        };
        added.insert(self.resolve(to));
        added.retain(|location| self.contains(location));
        Ok(added)
    }

    /// Everything that a table needs, including its earlier snapshots.
    fn all_files(&self, location: &str) -> Result<BTreeSet<String>> {
        let Some((metadata, history_files)) = unless_lost(self.json_with_history(location))? else {
            return Ok(BTreeSet::new());
        };
        let lists = self.resolve_all(strings(&metadata, "snapshots", "manifest-list"));
        let manifests = self.children_of_all(&lists)?;
        let data = self.children_of_all(&manifests)?;
        let table = self.resolve(metadata["location"].as_str().unwrap_or_default().trim_end_matches('/'));
        let mut all: BTreeSet<String> = PARTS.iter().map(|part| format!("{table}/{part}/")).collect();
        all.extend(metadata["table-uuid"].as_str().and_then(|uuid| self.owner_mark(uuid).ok()));
        all.extend(history_files.into_iter().chain([location.to_owned()]));
        all.extend([self.auxiliary_files(&metadata), lists, manifests, data].into_iter().flatten());
        Ok(all)
    }

    /// The files that a metadata file names outside its snapshots.
    fn auxiliary_files(&self, metadata: &Value) -> BTreeSet<String> {
        let properties = metadata["properties"].as_object().into_iter().flatten();
        let named =
            properties.filter(|(key, _)| *key == FILE_PROPERTY || key.starts_with(crate::vectors::CENTROIDS_PREFIX));
        let statistics = STATISTICS.iter().flat_map(|list| strings(metadata, list, "statistics-path"));
        let earlier = strings(metadata, "metadata-log", "metadata-file");
        self.resolve_all(named.filter_map(|(_, url)| url.as_str()).chain(statistics).chain(earlier))
    }

    fn files_of_new_snapshots(&self, old: &Value, new: &Value) -> Result<BTreeSet<String>> {
        let added = new_snapshots(old, new);
        if added.is_empty() {
            return Ok(BTreeSet::new());
        }
        let lists = self.resolve_all(added.iter().filter_map(|snapshot| snapshot["manifest-list"].as_str()));
        let ids: HashSet<i64> = added.iter().filter_map(|snapshot| snapshot["snapshot-id"].as_i64()).collect();
        let current = snapshots(old).filter(|snapshot| snapshot["snapshot-id"] == old["current-snapshot-id"]);
        let before = self.children_of_all(&self.resolve_all(current.filter_map(|s| s["manifest-list"].as_str())))?;

        // A rollback or a commit to a branch uses manifests that were committed before, but are not current. Format
        // version 1 has no sequence numbers that could prove this.
        let committed = 1..=old["last-sequence-number"].as_i64().unwrap_or(0);
        let (mut manifests, mut replaced) = (BTreeSet::new(), BTreeSet::new());
        for list in lists.iter().filter(|list| self.contains(list)) {
            let mut listed = BTreeSet::new();
            for record in self.avro(list)?.records {
                let Some(path) = record.text(field::MANIFEST_PATH).map(|path| self.resolve(&path)) else { continue };
                let is_old = record.long(field::MANIFEST_SEQUENCE_NUMBER).is_some_and(|at| committed.contains(&at))
                    && record.long(field::ADDED_SNAPSHOT_ID).is_some_and(|id| !ids.contains(&id));
                if !is_old && !before.contains(&path) {
                    manifests.insert(path.clone());
                }
                listed.insert(path);
            }
            replaced.extend(&before - &listed);
        }
        let data = self.new_entries(&manifests, &replaced)?;
        Ok([lists, manifests, data].into_iter().flatten().collect())
    }

    /// The live files of new manifests, except those that were only carried over from the `replaced` manifests.
    fn new_entries(&self, manifests: &BTreeSet<String>, replaced: &BTreeSet<String>) -> Result<BTreeSet<String>> {
        let (mut added, mut carried) = (BTreeSet::new(), BTreeSet::new());
        for manifest in manifests.iter().filter(|manifest| self.contains(manifest)) {
            for entry in self.avro(manifest)?.records {
                let path = entry.text(field::FILE_PATH).map(|path| self.resolve(&path));
                match entry.long(field::STATUS) {
                    Some(DELETED) => {}
                    Some(ADDED) => added.extend(path),
                    _ => carried.extend(path),
                }
            }
        }
        // A client can add a file in one snapshot, carry it over to the next, and commit only that one.
        if !carried.is_empty() {
            added.extend(&carried - &self.children_of_all(replaced)?);
        }
        Ok(added)
    }

    /// The files of the earlier snapshots that the commit restores. Its manifests list them as if they were new.
    fn restored_files(&self, source: &str, old: &Value, new: &Value) -> Result<BTreeSet<String>> {
        let target = |snapshot: &Value| snapshot["summary"][RESTORED_SNAPSHOT].as_str()?.parse::<i64>().ok();
        let targets: HashSet<i64> = new_snapshots(old, new).into_iter().filter_map(target).collect();
        if targets.is_empty() {
            return Ok(BTreeSet::new());
        }
        let (complete, _) = self.json_with_history(source)?;
        let restored =
            snapshots(&complete).filter(|s| s["snapshot-id"].as_i64().is_some_and(|id| targets.contains(&id)));
        let lists = self.resolve_all(restored.filter_map(|snapshot| snapshot["manifest-list"].as_str()));
        self.children_of_all(&self.children_of_all(&lists)?)
    }

    fn resolve_all<'a>(&self, locations: impl IntoIterator<Item = &'a str>) -> BTreeSet<String> {
        locations.into_iter().map(|location| self.resolve(location)).collect()
    }
}

fn snapshots(metadata: &Value) -> impl Iterator<Item = &Value> {
    metadata["snapshots"].as_array().into_iter().flatten()
}

fn new_snapshots<'a>(old: &Value, new: &'a Value) -> Vec<&'a Value> {
    let known: HashSet<&str> = strings(old, "snapshots", "manifest-list").into_iter().collect();
    snapshots(new).filter(|s| s["manifest-list"].as_str().is_some_and(|list| !known.contains(list))).collect()
}
