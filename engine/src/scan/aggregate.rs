//! Computes `count`, `min` and `max` from manifests, if the result is certain to be exact.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use coldfront_lake::{LakeError, Result};
use futures::future::try_join_all;
use futures::{StreamExt, TryStreamExt};

use super::data_file::DataFile;
use super::manifest::DataManifest;
use super::pruning::{Predicates, comparable_field};
use super::{REQUESTS_MAX, Scan};
use crate::duckdb::table_scan::{Aggregate, Scalar};

enum Function {
    CountRows,
    CountValues(i32),
    Extreme { field_id: i32, is_max: bool },
}

/// A file in which all rows pass the filters, and the number of those that are not deleted.
type Counted = (Arc<DataFile>, u64);

impl Scan {
    /// Returns None if the files have to be scanned.
    pub(super) async fn aggregate_metadata(
        &self,
        predicates: &Predicates,
        aggregates: &[Aggregate<'_>],
    ) -> Result<Option<Vec<Option<Scalar>>>> {
        let functions = aggregates.iter().map(|aggregate| self.function(aggregate)).collect::<Option<Vec<_>>>();
        let Some(functions) = functions else { return Ok(None) };
        // Each commit counts the rows for its summary, which must not take time for each file.
        let counts_stored_rows = functions.iter().all(|function| matches!(function, Function::CountRows))
            && self.tombstones.is_empty()
            && (self.ignores_delete_files || !self.has_delete_files());
        let mut settled_rows = 0;
        let settle = |manifest: &DataManifest| {
            let outline =
                manifest.outline(&self.io).filter(|it| counts_stored_rows && predicates.all_match(&it.statistics));
            outline.inspect(|outline| settled_rows += outline.rows).is_some()
        };
        let mut files = self.snapshot.data_files_except(&self.io, predicates, settle).await?;
        files.extend(self.staged.iter().filter(|file| predicates.may_match_file(file, &[])).cloned());
        if !files.iter().all(|file| predicates.all_match(&file.statistics)) {
            return Ok(None);
        }
        let count = |file: Arc<DataFile>| async move {
            let live = self.deleted_rows(&file).await?.map_or(file.rows, |deleted| file.live_rows(&deleted));
            Ok::<_, LakeError>((file, live))
        };
        let mut files: Vec<Counted> =
            futures::stream::iter(files).map(count).buffer_unordered(REQUESTS_MAX).try_collect().await?;
        files.retain(|(_, live)| *live > 0);
        let results =
            try_join_all(functions.iter().map(|function| self.compute(function, &files, settled_rows))).await?;
        let results = results.into_iter().collect::<Option<Vec<_>>>();
        if results.is_some() {
            self.io.counters.files_pruned.fetch_add(self.snapshot.files, Relaxed);
        }
        Ok(results)
    }

    fn function(&self, (name, column): &Aggregate<'_>) -> Option<Function> {
        let field_id = column.and_then(|column| comparable_field(&self.metadata, column)).map(|(id, _)| id);
        match *name {
            "count_star" => Some(Function::CountRows),
            "count" => Some(Function::CountValues(field_id?)),
            "min" | "max" => Some(Function::Extreme { field_id: field_id?, is_max: *name == "max" }),
            _ => None,
        }
    }

    /// The outer option is None if the result is not known, and the inner one if it is NULL.
    async fn compute(&self, function: &Function, files: &[Counted], other_rows: u64) -> Result<Option<Option<Scalar>>> {
        let count: Option<u64> = match *function {
            Function::CountRows => Some(other_rows + files.iter().map(|(_, live)| live).sum::<u64>()),
            Function::CountValues(field_id) => {
                let values = |(file, live): &Counted| {
                    let nulls = file.statistics.column(field_id)?.nulls?;
                    live.checked_sub(nulls).filter(|_| nulls == 0 || *live == file.rows)
                };
                files.iter().map(values).sum()
            }
            Function::Extreme { field_id, is_max } => return self.extreme(files, field_id, is_max).await,
        };
        Ok(count.map(|count| Some(Scalar::Integer(count.into()))))
    }

    /// Iceberg does not promise tight bounds, so the best one counts only if the file's own footer confirms it.
    async fn extreme(&self, files: &[Counted], field_id: i32, is_max: bool) -> Result<Option<Option<Scalar>>> {
        let mut bounds = Vec::new();
        for (file, live) in files {
            let Some(column) = file.statistics.column(field_id) else { return Ok(None) };
            match if is_max { &column.upper } else { &column.lower } {
                _ if column.is_all_null => {}
                Some(Scalar::Integer(bound)) => bounds.push((*bound, *live == file.rows, file)),
                _ => return Ok(None),
            }
        }
        let best =
            bounds.into_iter().max_by_key(|(bound, is_intact, _)| (if is_max { *bound } else { !bound }, *is_intact));
        let (bound, file) = match best {
            None => return Ok(Some(None)),
            Some((_, false, _)) => return Ok(None),
            Some((bound, true, file)) => (Scalar::Integer(bound), file),
        };
        let footer = self.io.object(file.url.clone()).footer(file.size).await?;
        let Some(leaf) = self.leaf_ids(&footer).iter().position(|id| *id == Some(field_id)) else { return Ok(None) };
        let mut stored = footer.row_groups.iter().filter_map(|group| group.chunks[leaf].bounds.as_ref());
        Ok(stored.any(|(min, max)| *min == bound || *max == bound).then_some(Some(bound)))
    }
}
