//! Finds the files in which all rows pass the filters of a query, so that a DELETE can remove them unread.
//!
//! The query is run as a `count(*)`. DuckDB offers an aggregate to the scan only if the filters are the complete
//! condition, which is what makes the proof exact. Otherwise no file is found.

use std::sync::{Arc, OnceLock};

use coldfront_core::quote;
use coldfront_lake::{LakeError, Result};
use futures::{StreamExt, TryStreamExt};
use iceberg::spec::FormatVersion;
use roaring::RoaringBitmap;

use super::data_file::DataFile;
use super::pruning::Predicates;
use super::{REQUESTS_MAX, Scan};

/// Receives the result, as rows of a VALUES list.
#[derive(Clone, Default)]
pub struct WholeFiles(Arc<OnceLock<Vec<String>>>);

impl WholeFiles {
    /// Returns a query that yields the name of each file and a serialized bitmap of its live rows.
    pub fn query(&self) -> String {
        match self.0.get().filter(|rows| !rows.is_empty()) {
            Some(rows) => format!("SELECT f, unhex(b) FROM (VALUES {}) AS v (f, b)", rows.join(", ")),
            None => "SELECT '' AS f, ''::BLOB AS b LIMIT 0".to_owned(),
        }
    }

    pub(super) async fn find(&self, scan: &Scan, predicates: &Predicates) -> Result<()> {
        // DuckDB deletes the rows of format version 3, and needs them one by one.
        if scan.metadata.format_version() == FormatVersion::V3 {
            return Ok(());
        }
        let mut files = scan.data_files(predicates).await?;
        files.retain(|file| predicates.all_match(&file.statistics) && u32::try_from(file.rows).is_ok());
        let describe = |file: Arc<DataFile>| async move {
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
        self.0.get_or_init(|| rows);
        Ok(())
    }
}
