//! Table statistics for the planner, which are read from the catalog and cached briefly.

use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use coldfront_core::frame::TableStats;
use coldfront_core::ident::TableRef;
use coldfront_lake::LakeError;

use crate::catalog::LakeCatalog;
use crate::catalog::client::{self, Snapshot, TableMetadata};

/// How long an entry stays valid unless a commit through this engine invalidates it.
const MAX_AGE: Duration = Duration::from_secs(10);
/// Limit of [`appended_to`], which keeps the response small.
const ANCESTORS_MAX: usize = 100;

/// Sizes by namespace and table.
#[derive(Default)]
pub struct StatsCache(Mutex<HashMap<(String, String), (Instant, TableStats)>>);

impl StatsCache {
    pub fn get(&self, lake: &LakeCatalog, table: &TableRef) -> Result<TableStats, LakeError> {
        let key = (table.namespace.clone(), table.name.clone());
        if let Some((read_at, stats)) = self.lock().get(&key)
            && read_at.elapsed() < MAX_AGE
        {
            return Ok(stats.clone());
        }
        let requested_at = Instant::now();
        let metadata = client::load_table(lake, &[&table.namespace], &table.name)?;
        lake.refuse_other(table, &metadata.table_uuid)?;
        let stats = of_table(&metadata);
        self.lock().insert(key, (requested_at, stats.clone()));
        Ok(stats)
    }

    pub fn forget(&self, table: &TableRef) {
        self.lock().remove(&(table.namespace.clone(), table.name.clone()));
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<(String, String), (Instant, TableStats)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The size of a table as of its current snapshot.
pub fn of_table(metadata: &TableMetadata) -> TableStats {
    let size = metadata.current_snapshot().map_or_else(TableStats::default, of_snapshot);
    TableStats { sequence: metadata.last_sequence_number, ..size }
}

/// Like [`of_table`], with what the metadata says about another snapshot.
pub fn with_snapshot(metadata: &TableMetadata, id: Option<i64>) -> TableStats {
    let stats = of_table(metadata);
    let Some(snapshot) = id.and_then(|id| metadata.snapshot(id)) else { return stats };
    TableStats { has: true, appended_to: appended_to(metadata, id), sequence: snapshot.sequence_number, ..stats }
}

/// The nearest ancestors of a snapshot from which only appends lead to it.
pub fn appended_to(metadata: &TableMetadata, snapshot: Option<i64>) -> Vec<i64> {
    let is_append = |snapshot: &&Snapshot| snapshot.summary.get("operation").is_some_and(|name| name == "append");
    let parent = |id: &i64| metadata.snapshot(*id).filter(is_append)?.parent;
    std::iter::successors(snapshot, parent).skip(1).take(ANCESTORS_MAX).collect()
}

/// Writers may leave totals out; a missing one counts as zero.
fn of_snapshot(snapshot: &Snapshot) -> TableStats {
    let total = |key: &str| snapshot.summary.get(key).and_then(|value| value.parse().ok()).unwrap_or(0);
    TableStats {
        rows: total("total-records"),
        bytes: total("total-files-size"),
        files: total("total-data-files"),
        delete_files: total("total-delete-files"),
        snapshot: Some(snapshot.id),
        ..TableStats::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn totals_come_from_the_summary() {
        let snapshot = Snapshot {
            id: 1,
            parent: None,
            sequence_number: 1,
            manifest_list: String::new(),
            summary: HashMap::from([("total-records".into(), "12".into()), ("total-files-size".into(), "x".into())]),
        };
        assert_eq!(of_snapshot(&snapshot), TableStats { rows: 12, snapshot: Some(1), ..TableStats::default() });
    }
}
