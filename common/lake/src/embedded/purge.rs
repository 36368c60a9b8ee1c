//! Removes the files of a dropped table. Only files that its metadata names are removed, because another table can share its
//! directory.

use std::collections::BTreeSet;

use crate::embedded::contents::{STATISTICS, strings, unless_lost};
use crate::embedded::relocate::{FORMER_WAREHOUSE, RELOCATED_FROM};
use crate::embedded::{Files, Result};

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
        let plan = self.plan_purge(location)?;
        plan.groups.iter().try_for_each(|files| self.remove(files))?;
        if let Some(directory) = plan.directory {
            self.remove_empty_table(&directory);
            tracing::info!(location, "removed the files of a dropped table");
        }
        Ok(())
    }

    /// Returns the files that [`Self::purge`] would remove, and the table's directory with a final slash.
    pub fn files_to_purge(&self, location: &str) -> Result<Vec<String>> {
        let plan = self.plan_purge(location)?;
        let directory = plan.directory.map(|directory| format!("{}/", directory.trim_end_matches('/')));
        Ok(plan.groups.into_iter().flatten().chain(directory).filter(|file| self.contains(file)).collect())
    }

    fn plan_purge(&self, location: &str) -> Result<Plan> {
        let location = self.resolve(location);
        let Some(current) = unless_lost(self.json(&location))? else { return Ok(Plan::default()) };
        if let (None, Some(former)) = (&self.former_root, current["properties"][FORMER_WAREHOUSE].as_str())
            && !self.contains(former)
        {
            // The copies of the files that the relocation replaced still name each other by their former paths.
            return self.copied_from(Some(former)).plan_purge(&location);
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
        if !current["properties"]["gc.enabled"].as_str().is_some_and(|value| value.eq_ignore_ascii_case("false")) {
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
