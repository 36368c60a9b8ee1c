//! Finds the files in which all rows pass the filters of a query, so that a DELETE can remove them unread.
//!
//! The query is run as a `count(*)`. DuckDB offers an aggregate to the scan only if the filters are the complete
//! condition, which is what makes the proof exact. Otherwise no file is found. A wrong bound in a manifest would destroy
//! rows, so the proof is repeated with the bounds in each file's own footer.

use std::collections::HashSet;
use std::sync::{Arc, OnceLock};

use coldfront_core::frame::FileChoice;
use coldfront_core::quote;
use coldfront_lake::{LakeError, Result};
use futures::{StreamExt, TryStreamExt};
use iceberg::spec::{DataFileFormat, FormatVersion};
use roaring::RoaringBitmap;

use super::data_file::DataFile;
use super::manifest::{DataFiles, DataManifest, hash_of};
use super::pruning::{self, Predicates};
use super::snapshot::Snapshot;
use super::statistics::ColumnStatistics;
use super::{REQUESTS_MAX, Scan, timeline};
use crate::duckdb::table_scan::Scalar;

/// Receives the result, as rows of a VALUES list.
#[derive(Clone)]
pub struct WholeFiles {
    rows: Arc<OnceLock<Vec<String>>>,
    choice: Option<FileChoice>,
}

impl WholeFiles {
    pub fn among(choice: Option<FileChoice>) -> Self {
        Self { rows: Arc::default(), choice }
    }

    /// Returns a query that yields the name of each file and a serialized bitmap of its live rows.
    pub fn query(&self) -> String {
        match self.rows.get().filter(|rows| !rows.is_empty()) {
            Some(rows) => format!("SELECT f, unhex(b) FROM (VALUES {}) AS v (f, b)", rows.join(", ")),
            None => "SELECT '' AS f, ''::BLOB AS b LIMIT 0".to_owned(),
        }
    }

    pub(super) async fn find(&self, scan: &Scan, predicates: &Predicates) -> Result<()> {
        // DuckDB deletes the rows of format version 3, and needs them one by one.
        if scan.metadata.format_version() == FormatVersion::V3 {
            return Ok(());
        }
        let mut files = match &self.choice {
            None => scan.data_files(predicates).await?,
            Some(FileChoice::Named(urls)) => named(scan, urls).await?,
            Some(FileChoice::AddedSince(snapshot_id)) => added_since(scan, *snapshot_id).await?,
        };
        files.retain(|file| predicates.all_match(&file.statistics) && u32::try_from(file.rows).is_ok());
        let describe = |file: Arc<DataFile>| async move {
            verify_bounds(scan, predicates, &file).await?;
            let (mut live, mut bytes) = (RoaringBitmap::new(), Vec::new());
            live.insert_range(0..file.rows as u32);
            if let Some((0, deleted)) = scan.deleted_rows(&file).await?.unwrap_or_default().bitmaps().next() {
                live -= deleted;
            }
            live.optimize();
            live.serialize_into(&mut bytes).expect("writing to memory cannot fail");
            Ok::<_, LakeError>(format!("({}, '{}')", quote::literal(&file.url), hex::encode(bytes)))
        };
        let rows = futures::stream::iter(files).map(describe).buffered(REQUESTS_MAX).try_collect().await?;
        self.rows.get_or_init(|| rows);
        Ok(())
    }
}

/// Fails if the footer of a file shows a value that does not pass the filters. Only the integer bounds of our own files
/// count, which include times and UUIDs. Other bounds may be truncated, or have other units.
async fn verify_bounds(scan: &Scan, predicates: &Predicates, file: &DataFile) -> Result<()> {
    if predicates.columns.is_empty() || file.format != DataFileFormat::Parquet {
        return Ok(());
    }
    let footer = match scan.io.object(file.url.clone()).footer(file.size).await {
        Ok(footer) if footer.checksums.is_some() => footer,
        Err(error) if !(error.is_missing() || matches!(error, LakeError::Damaged { .. })) => return Err(error),
        // A file that is lost must not keep its rows from being deleted.
        _ => return Ok(()),
    };
    let ids = scan.leaf_ids(&footer);
    for predicate in &predicates.columns {
        let Some(leaf) = ids.iter().position(|id| *id == Some(predicate.field_id)) else { continue };
        let bounds = footer.row_groups.iter().filter_map(|group| group.chunks[leaf].bounds.clone());
        let passes = |value: Scalar| {
            let value = matches!(value, Scalar::Integer(_)).then_some(value);
            let column = ColumnStatistics { lower: value.clone(), upper: value, ..ColumnStatistics::default() };
            pruning::may_match(&predicate.filter, &column, &[])
        };
        if !bounds.flat_map(<[Scalar; 2]>::from).all(passes) {
            let cause = "it has values beyond the bounds that its manifest records".to_owned();
            return Err(LakeError::Damaged { url: file.url.to_string(), cause });
        }
    }
    Ok(())
}

async fn named(scan: &Scan, urls: &[String]) -> Result<DataFiles> {
    let hashes: Vec<u64> = urls.iter().map(hash_of).collect();
    let may_have = |manifest: &DataManifest| {
        manifest.outline(&scan.io).is_none_or(|outline| hashes.iter().any(|hash| outline.may_have(*hash)))
    };
    let urls: HashSet<&str> = urls.iter().map(String::as_str).collect();
    let mut files = scan.staged.clone();
    scan.snapshot.visit(&scan.io, may_have, |_, listed| files.extend(listed.iter().cloned())).await?;
    files.retain(|file| urls.contains(&*file.url));
    Ok(files)
}

/// Compares only the manifests that the two snapshots do not share. If the earlier one has expired, all files count.
async fn added_since(scan: &Scan, snapshot_id: i64) -> Result<DataFiles> {
    let (io, now) = (&scan.io, &scan.snapshot);
    let then = match timeline::snapshot(io, &scan.metadata, snapshot_id).await? {
        Some(snapshot) => Snapshot::load(io, &scan.metadata, snapshot.manifest_list()).await?,
        None => Arc::default(),
    };
    let (mut files, mut former) = (scan.staged.clone(), DataFiles::new());
    for (one, other, found) in [(now, &then, &mut files), (&then, now, &mut former)] {
        let shared: HashSet<_> = other.data_manifests.iter().map(|data| data.manifest.key).collect();
        let is_own = |data: &DataManifest| !shared.contains(&data.manifest.key);
        one.visit(io, is_own, |_, listed| found.extend(listed.iter().cloned())).await?;
    }
    let former: HashSet<&str> = former.iter().map(|file| &*file.url).collect();
    files.retain(|file| !former.contains(&*file.url));
    Ok(files)
}
