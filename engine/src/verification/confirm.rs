//! Brings the findings of a table up to date. A table without suspects and findings costs no I/O, and one whose state and
//! faulty files have not changed costs a look at each of those files.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;
use std::time::Duration;

use coldfront_core::upkeep::VerifiedTable;
use coldfront_core::warehouse::stub_file;
use coldfront_lake::store::Stores;
use coldfront_lake::verify::{self, Depth, Fault, Inventory, Verdict};
use coldfront_lake::{LakeError, Result};
use coldfront_telemetry::reported::{self, Sample};
use iceberg::spec::TableMetadata;
use serde_json::{Value, json};

use super::Verifier;
use crate::findings::{self, Finding, Table};
use crate::journal::is_below;
use crate::metrics::DAMAGED_FILES;
use crate::storage::{is_local, local_path};

/// The second word of [`DAMAGED_FILES`].
const METRIC_GROUP: &str = "damaged";
/// The version of a file that does not exist.
const MISSING: &str = "missing";

/// See [`coldfront_core::upkeep::Upkeep::Findings`].
pub struct Scope {
    pub is_complete: bool,
    pub is_thorough: bool,
    pub limit_ms: Option<u64>,
}

/// The files to check, each with its present version.
type Candidates = BTreeMap<String, Option<String>>;

impl Verifier<'_> {
    /// Returns the findings of some tables. Those that cannot be checked now stay as they are.
    pub async fn findings(&self, tables: &[VerifiedTable], scope: Scope) -> Value {
        let update_all = async {
            for table in tables {
                if let Err(error) = self.update(table, scope.is_thorough).await {
                    tracing::debug!(table = table.table, %error, "could not check the suspect files of a table");
                }
            }
        };
        let _ = tokio::time::timeout(scope.limit_ms.map_or(Duration::MAX, Duration::from_millis), update_all).await;
        if scope.is_complete {
            let ids: BTreeSet<_> = tables.iter().map(|table| &table.id).collect();
            findings::change(|findings| {
                findings.forget_old_suspects();
                let database = findings.database(self.database);
                database.tables.retain(|id, _| ids.contains(id));
                database.table_count = ids.len();
            });
        }
        let (mut rows, mut gauges) = (Vec::new(), Vec::new());
        for table in tables {
            let known = self.known(table);
            // Only a complete list adds series that say nothing, because only the next such list can remove them.
            if scope.is_complete || known.is_some() {
                let count = known.as_ref().map_or(0, |known| known.faults.len());
                gauges.push(Sample::new(DAMAGED_FILES, &[("table", &table.relation)], Some(count as f64)));
            }
            for (path, Finding { kind, problem, is_current, .. }) in known.unwrap_or_default().faults {
                let table = &table.table;
                rows.push(json!({
                    "iceberg_table": table, "path": path, "kind": kind, "problem": problem, "is_current": is_current,
                }));
            }
        }
        match scope.is_complete {
            true => reported::series().replace(self.database, METRIC_GROUP, &gauges),
            false => reported::series().set(self.database, &gauges),
        }
        rows.into()
    }

    fn known(&self, table: &VerifiedTable) -> Option<Table> {
        findings::read(|findings| findings.databases.get(self.database)?.tables.get(&table.id).cloned())
    }

    async fn update(&self, table: &VerifiedTable, is_thorough: bool) -> Result<()> {
        let known = self.known(table).unwrap_or_default();
        let mut suspects: Vec<_> = findings::read(|findings| findings.suspects.keys().cloned().collect());
        if known.faults.is_empty() && suspects.is_empty() && table.reported.is_empty() {
            return Ok(());
        }
        let location = match self.directory(table).or_else(|| known.location.clone()) {
            Some(location) => location,
            None => self.load_from_catalog(table).await?.location().to_owned(),
        };
        suspects.retain(|path| is_below(path, &location));
        let reported = table.reported.iter().map(|path| self.own_path(path));
        let mut candidates = Candidates::new();
        for path in known.faults.keys().chain(&suspects).cloned().chain(reported) {
            let version = self.version(&path).await;
            candidates.insert(path, version);
        }
        let has_changed = candidates.iter().any(|(path, version)| unchanged(&known, path, version).is_none());
        let is_same_state = table.metadata.is_some() && table.metadata == known.metadata && !is_thorough;
        let mut faults = match candidates.is_empty() || (is_same_state && !has_changed) {
            true => known.faults.clone(),
            // Reading the whole history again for each commit is affordable only on a local disk.
            false => self.check(table, &known, candidates, is_thorough || has_changed || is_local(&location)).await?,
        };
        let discarded: BTreeSet<_> = table.discarded.iter().map(|path| self.own_path(path)).collect();
        faults.retain(|path, finding| finding.is_current || !discarded.contains(path));
        for (path, finding) in faults.iter().filter(|(path, _)| !known.faults.contains_key(*path)) {
            tracing::error!(table = table.relation, "{} {path} {}", finding.kind, finding.problem);
        }
        let location = table.metadata.is_none().then_some(location);
        let now = Table { location, metadata: table.metadata.clone(), faults };
        if !(suspects.is_empty() && known.faults.is_empty() && now.faults.is_empty() && now.location == known.location)
        {
            findings::change(|findings| {
                findings.suspects.retain(|path, _| !suspects.contains(path));
                findings.database(self.database).tables.insert(table.id.clone(), now);
            });
        }
        Ok(())
    }

    /// Returns the candidates that the table needs and that are faulty, and any faults that are met on the way.
    async fn check(
        &self,
        table: &VerifiedTable,
        known: &Table,
        mut candidates: Candidates,
        may_read_history: bool,
    ) -> Result<BTreeMap<String, Finding>> {
        let stores = self.stores();
        let inventory = match self.inventory_with(&stores, table, &candidates, may_read_history).await {
            Ok(inventory) => inventory,
            Err(error) => {
                let (path, problem) = unreadable(error)?;
                let finding = Finding { kind: "file".to_owned(), problem, is_current: true, version: None };
                return Ok(known.faults.clone().into_iter().chain([(self.own_path(&path), finding)]).collect());
            }
        };
        let mut faults = BTreeMap::new();
        // A lost manifest hides the files that it lists.
        if !may_read_history || !inventory.faults.is_empty() {
            for (path, version) in candidates.iter().filter(|(path, _)| !inventory.paths.contains(*path)) {
                let hidden = unchanged(known, path, version).cloned();
                faults.extend(hidden.map(|finding| (path.clone(), Finding { is_current: false, ..finding })));
            }
        }
        for Fault { path, kind, is_current, problem } in inventory.faults {
            let version = self.version(&path).await;
            faults.insert(path, Finding { kind: kind.name().to_owned(), problem, is_current, version });
        }
        for file in inventory.files {
            let Some(version) = candidates.remove(&file.path) else { continue };
            let (problem, version) = match unchanged(known, &file.path, &version) {
                Some(finding) => (finding.problem.clone(), version),
                None => match verify::check_one(&stores, file.clone(), Depth::ALL).await {
                    Ok(Verdict::Faulty(fault)) => (fault.problem, version),
                    Ok(_) => {
                        self.evict(inventory.metadata.as_deref(), &file.path, file.bytes.unwrap_or(0));
                        continue;
                    }
                    Err(error) => (unreadable(error)?.1, None),
                },
            };
            let kind = file.kind.name().to_owned();
            faults.insert(file.path, Finding { kind, problem, is_current: file.is_current, version });
        }
        Ok(faults)
    }

    /// Reads the table's history only if the current snapshot does not have all candidates.
    async fn inventory_with(
        &self,
        stores: &Arc<Stores>,
        table: &VerifiedTable,
        candidates: &Candidates,
        may_read_history: bool,
    ) -> Result<Inventory> {
        let current = self.inventory(stores, table, false).await?;
        match may_read_history && candidates.keys().any(|path| !current.paths.contains(path)) {
            true => self.inventory(stores, table, true).await,
            false => Ok(current),
        }
    }

    /// Removes a repaired file from the cache, which may have blocks that were read ahead while it was damaged.
    pub(super) fn evict(&self, metadata: Option<&TableMetadata>, path: &str, bytes: u64) {
        let Some(metadata) = metadata else { return };
        // On a standby, the cache knows the file by its path on the primary.
        let below = path.strip_prefix(&self.own_path(metadata.location()));
        let url = below.map_or_else(|| path.to_owned(), |below| format!("{}{below}", metadata.location()));
        self.objects.table(metadata).object(url).evict(bytes);
    }

    /// Returns a value that changes whenever the file is written. A copy can preserve the time of the last modification,
    /// but not that of the inode.
    async fn version(&self, url: &str) -> Option<String> {
        let stores = self.lake.catalog().stores();
        if let Some(path) = local_path(url).filter(|_| !matches!(stores.stub_to_follow(url), Ok(Some(_)))) {
            let of_stub = |error| stub_file::path_for(path).ok_or(error)?.metadata();
            return match path.metadata().or_else(of_stub) {
                Ok(file) => Some(format!("{} {} {}.{}", file.ino(), file.len(), file.ctime(), file.ctime_nsec())),
                Err(error) => (error.kind() == std::io::ErrorKind::NotFound).then(|| MISSING.to_owned()),
            };
        }
        match stores.head(url).await {
            Ok(object) => Some(format!("{} {:?}", object.last_modified, object.e_tag)),
            Err(error) => error.is_missing().then(|| MISSING.to_owned()),
        }
    }
}

/// Returns the finding for this very version of a file.
fn unchanged<'a>(known: &'a Table, path: &str, version: &Option<String>) -> Option<&'a Finding> {
    known.faults.get(path).filter(|finding| version.is_some() && finding.version == *version)
}

/// Returns the path and the problem if a local file could not be read, and any other error unchanged. Unlike the error of
/// an object store, a bad sector does not pass.
pub(super) fn unreadable(error: LakeError) -> Result<(String, String)> {
    match error {
        LakeError::Store { what, error, .. } if is_local(&what) => {
            Ok((what, format!("cannot be read: {}", coldfront_lake::store::reason(&error))))
        }
        error => Err(error),
    }
}
