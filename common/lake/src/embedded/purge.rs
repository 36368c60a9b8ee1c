//! Removes the files of a dropped table. Only files that its metadata names are removed, because another table can share its
//! directory.

use std::collections::{BTreeMap, BTreeSet};

use crate::embedded::contents::{STATISTICS, strings, unless_lost};
use crate::embedded::relocate::{FORMER_WAREHOUSE, RELOCATED_FROM};
use crate::embedded::{Files, Result};
use crate::store::ObjectUrl;

/// What a purge removes.
#[derive(Default)]
struct Plan {
    /// Each file is removed before the file that names it, so an interrupted purge can be repeated.
    groups: Vec<BTreeSet<String>>,
    /// The table's location, which goes if it has no other files.
    directory: Option<String>,
}

impl Files {
    pub fn purge(&self, location: &str) -> Result<()> {
        let plan = self.plan_purge(location, false)?;
        plan.groups.iter().try_for_each(|files| self.remove(files))?;
        if let Some(directory) = plan.directory {
            self.remove_empty_table(&directory);
            tracing::info!(location, "removed the files of a dropped table");
        }
        Ok(())
    }

    /// Returns the files that [`Self::purge`] would remove, and the table's directory with a final slash.
    pub fn files_to_purge(&self, location: &str) -> Result<Vec<String>> {
        let plan = self.plan_purge(location, false)?;
        let directory = plan.directory.map(|directory| format!("{}/", directory.trim_end_matches('/')));
        Ok(plan.groups.into_iter().flatten().chain(directory).filter(|file| self.contains(file)).collect())
    }

    /// Says why [`Self::purge`] must not run, if the metadata file does not belong to the table with the given UUID, or if
    /// another table needs one of the files. `others` has the metadata file of each other table in the catalog. Only those
    /// tables are read whose directory has one of the files.
    pub fn purge_obstacle(
        &self,
        location: &str,
        uuid: Option<&str>,
        others: &BTreeMap<String, String>,
    ) -> Result<Option<String>> {
        let Some(current) = unless_lost(self.json(&self.resolve(location)))? else { return Ok(None) };
        if let (Some(expected), Some(found)) = (uuid, current["table-uuid"].as_str())
            && !found.eq_ignore_ascii_case(expected)
        {
            return Ok(Some(format!("{location} belongs to the table with the UUID {found} instead of {expected}")));
        }
        let key = |url: &str| ObjectUrl::parse(url).identity().2.into_owned();
        let files = self.plan_purge(location, false)?.groups.into_iter().flatten();
        let doomed: BTreeSet<String> = files.filter(|file| self.contains(file)).map(|file| key(&file)).collect();
        for (table, metadata) in others {
            let metadata = self.resolve(metadata);
            let directory = metadata.rsplit_once('/').map_or("", |(directory, _)| directory);
            let prefix = key(directory.strip_suffix("/metadata").unwrap_or(directory)) + "/";
            let is_near = doomed.range(prefix.clone()..).next().is_some_and(|file| file.starts_with(&prefix));
            if !is_near || !self.contains(&metadata) {
                continue;
            }
            let mut needed = self.plan_purge(&metadata, true)?.groups.into_iter().flatten().chain([metadata]);
            if let Some(file) = needed.find(|file| self.contains(file) && doomed.contains(&key(file))) {
                return Ok(Some(format!("the table {table} of the catalog needs {file} too")));
            }
        }
        Ok(None)
    }

    /// With `includes_shared`, the plan also has the data files that the table declares as shared.
    fn plan_purge(&self, location: &str, includes_shared: bool) -> Result<Plan> {
        let location = self.resolve(location);
        let Some(current) = unless_lost(self.json(&location))? else { return Ok(Plan::default()) };
        if let (None, Some(former)) = (&self.former_root, current["properties"][FORMER_WAREHOUSE].as_str())
            && !self.contains(former)
        {
            // The copies of the files that the relocation replaced still name each other by their former paths.
            return self.copied_from(Some(former)).plan_purge(&location, includes_shared);
        }
        let history = self.metadata_history(&location)?;
        let (mut lists, mut history_files) = (BTreeSet::new(), BTreeSet::new());
        let properties = current["properties"].as_object().into_iter().flatten();
        let centroids = properties.filter(|(key, _)| key.starts_with(crate::vectors::CENTROIDS_PREFIX));
        let mut data: BTreeSet<_> = centroids.filter_map(|(_, url)| Some(self.resolve(url.as_str()?))).collect();
        for file in &history.with_snapshots {
            let Some((metadata, files)) = unless_lost(self.json_with_history(file))? else { continue };
            history_files.extend(files);
            lists.extend(strings(&metadata, "snapshots", "manifest-list").into_iter().map(|list| self.resolve(list)));
            let statistics = STATISTICS.iter().flat_map(|list| strings(&metadata, list, "statistics-path"));
            data.extend(statistics.map(|file| self.resolve(file)));
        }
        let manifests = self.children_of_all(&lists)?;
        // With this property, the data files belong to another table as well.
        let shares =
            current["properties"]["gc.enabled"].as_str().is_some_and(|value| value.eq_ignore_ascii_case("false"));
        if includes_shared || !shares {
            data.extend(self.children_of_all(&manifests)?);
        }
        let mut groups = vec![data, manifests, lists, history_files];
        groups.extend(history.generations.into_iter().rev());
        if let Some(uuid) = current["table-uuid"].as_str() {
            groups.push(BTreeSet::from([self.owner_mark(uuid)?]));
        }
        Ok(Plan { groups, directory: current["location"].as_str().map(str::to_owned) })
    }

    /// A metadata log has a limited length, so the log of its oldest entry is read too, and so on.
    fn metadata_history(&self, location: &str) -> Result<History> {
        let first = BTreeSet::from([location.to_owned()]);
        let mut history = History { with_snapshots: first.clone(), generations: vec![first] };
        let (mut pending, mut visited) = (vec![location.to_owned()], BTreeSet::new());
        while let Some(file) = pending.pop() {
            if !visited.insert(file.clone()) || !self.contains(&file) {
                continue;
            }
            let Some(metadata) = unless_lost(self.json(&file))? else { continue };
            let log = strings(&metadata, "metadata-log", "metadata-file");
            let log: Vec<String> = log.into_iter().map(|file| self.resolve(file)).collect();
            let mut source = metadata["properties"][RELOCATED_FROM].as_str().map(|file| self.resolve(file));
            // A new table can inherit the property when a client copies the properties of another one.
            source.take_if(|file| !self.json(file).is_ok_and(|old| old["table-uuid"] == metadata["table-uuid"]));
            pending.extend(log.first().cloned().into_iter().chain(source.clone()));
            history.with_snapshots.extend(source.clone());
            history.generations.push(log.into_iter().chain(source).collect());
        }
        Ok(history)
    }
}

/// The metadata files of a table.
struct History {
    /// The current file, and the last one before each relocation.
    with_snapshots: BTreeSet<String>,
    /// All files, in groups. Each group is named by a file of an earlier group.
    generations: Vec<BTreeSet<String>>,
}
