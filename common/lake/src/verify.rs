//! Verifies that the files of a table are in the store and intact. All reads bypass the caches, which could hide a loss.
//!
//! Only a definite answer counts as damage. A store that is unreachable or denies access is an error.

use std::collections::HashSet;
use std::sync::Arc;

use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use iceberg::spec::{DataContentType, DataFileFormat, Snapshot, TableMetadata};
use object_store::ObjectStoreExt;

use crate::error::{InParquet, LakeError, Result};
use crate::history::History;
use crate::io::ObjectIo;
use crate::parquet::source::Source;
use crate::read::Reader;
use crate::store::Stores;

/// The number of concurrent requests for sizes and manifests.
pub const CONCURRENT_REQUESTS: usize = 24;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    History,
    ManifestList,
    Manifest,
    Data,
    Deletes,
    Statistics,
}

impl Kind {
    pub fn name(self) -> &'static str {
        match self {
            Self::History => "history file",
            Self::ManifestList => "manifest list",
            Self::Manifest => "manifest",
            Self::Data => "data file",
            Self::Deletes => "delete file",
            Self::Statistics => "statistics file",
        }
    }
}

/// A file as the table's metadata describes it.
#[derive(Debug, Clone)]
pub struct Expected {
    pub path: String,
    pub kind: Kind,
    pub bytes: u64,
    /// The number of rows, if this is a Parquet file.
    pub rows: Option<u64>,
    /// Whether queries on the current snapshot need the file.
    pub is_current: bool,
}

#[derive(Debug, Clone)]
pub struct Fault {
    pub path: String,
    pub kind: Kind,
    pub is_current: bool,
    /// Completes a sentence that begins with the file's name, as in "is missing".
    pub problem: String,
}

/// The checks that read the content of Parquet files.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Depth {
    pub checksums: bool,
    pub rows: bool,
}

pub enum Verdict {
    Intact,
    /// Checksums were requested, but the file has none. It passed the other checks.
    WithoutChecksums,
    Faulty(Fault),
}

/// The files that a table's snapshots refer to.
#[derive(Default)]
pub struct Inventory {
    /// The data, delete and statistics files, which have not been checked yet.
    pub files: Vec<Expected>,
    /// The history files, manifest lists and manifests that could not be read.
    pub faults: Vec<Fault>,
    /// The paths of all files, including manifests and manifest lists.
    pub paths: HashSet<String>,
}

impl Inventory {
    /// Reads the manifests of the current snapshot and, with `has_history`, those of all other snapshots.
    pub async fn read(stores: &Arc<Stores>, metadata: &Arc<TableMetadata>, has_history: bool) -> Result<Self> {
        let (reader, mut inventory) = (Reader::uncached(stores.clone()), Self::default());
        let current = metadata.current_snapshot().map(|snapshot| &**snapshot);
        inventory.add_snapshots(&reader, metadata, current.into_iter().collect(), true).await?;
        if !has_history {
            return Ok(inventory);
        }
        let history = History::read(&**stores, metadata).await?;
        for path in &history.lost {
            let problem = "is missing or damaged".to_owned();
            inventory.faults.push(Fault { path: path.clone(), kind: Kind::History, is_current: false, problem });
            inventory.paths.insert(path.clone());
        }
        let complete = if history.entries.is_empty() { metadata.clone() } else { Arc::new(history.restore(metadata)?) };
        let all = complete.snapshots().map(|snapshot| &**snapshot).collect();
        inventory.add_snapshots(&reader, metadata, all, false).await?;
        let statistics = (metadata.statistics_iter().map(|file| (&file.statistics_path, file.file_size_in_bytes)))
            .chain(metadata.partition_statistics_iter().map(|file| (&file.statistics_path, file.file_size_in_bytes)));
        for (path, bytes) in statistics {
            let (path, bytes) = (path.clone(), bytes.unsigned_abs());
            inventory.add(Expected { path, kind: Kind::Statistics, bytes, rows: None, is_current: false });
        }
        Ok(inventory)
    }

    async fn add_snapshots(
        &mut self,
        reader: &Reader,
        metadata: &TableMetadata,
        mut snapshots: Vec<&Snapshot>,
        is_current: bool,
    ) -> Result<()> {
        snapshots.retain(|snapshot| self.paths.insert(snapshot.manifest_list().to_owned()));
        let mut lists = stream::iter(snapshots)
            .map(|snapshot| async move { (reader.manifests(metadata, snapshot).await, snapshot.manifest_list()) })
            .buffered(CONCURRENT_REQUESTS);
        let mut manifests = Vec::new();
        while let Some((list, path)) = lists.next().await {
            match list {
                Ok(list) => manifests.extend(list.into_iter().filter(|m| self.paths.insert(m.manifest_path.clone()))),
                Err(error) => self.faults.push(fault(path, Kind::ManifestList, is_current, error)?),
            }
        }
        let mut contents = stream::iter(manifests)
            .map(|manifest| async move { (reader.manifest(&manifest).await, manifest.manifest_path) })
            .buffered(CONCURRENT_REQUESTS);
        while let Some((content, path)) = contents.next().await {
            let entries = match content {
                Ok(content) => content.entries,
                Err(error) => {
                    self.faults.push(fault(&path, Kind::Manifest, is_current, error)?);
                    continue;
                }
            };
            for entry in entries.iter().filter(|entry| entry.is_alive()) {
                self.add(Expected {
                    path: entry.file_path().to_owned(),
                    kind: if entry.content_type() == DataContentType::Data { Kind::Data } else { Kind::Deletes },
                    bytes: entry.file_size_in_bytes(),
                    rows: (entry.file_format() == DataFileFormat::Parquet).then(|| entry.record_count()),
                    is_current,
                });
            }
        }
        Ok(())
    }

    fn add(&mut self, file: Expected) {
        if self.paths.insert(file.path.clone()) {
            self.files.push(file);
        }
    }
}

/// Returns the manifest list of the current snapshot if it is missing or damaged. No row can be found without it.
pub async fn lost_manifest_list(stores: &Arc<Stores>, metadata: &TableMetadata) -> Result<Option<String>> {
    let Some(snapshot) = metadata.current_snapshot() else { return Ok(None) };
    match Reader::uncached(stores.clone()).manifests(metadata, snapshot).await {
        Ok(_) => Ok(None),
        Err(error) => Ok(Some(fault(snapshot.manifest_list(), Kind::ManifestList, true, error)?.path)),
    }
}

/// Checks `jobs` files at a time, and yields a verdict for each.
pub fn check(stores: &Arc<Stores>, files: Vec<Expected>, depth: Depth, jobs: usize) -> BoxStream<'_, Result<Verdict>> {
    let checks = stream::iter(files).map(move |file| async move {
        let outcome = match tokio::spawn(check_file(stores.clone(), file.clone(), depth)).await {
            // The Parquet decoder can panic on invalid pages.
            Err(error) if error.is_panic() => Err(LakeError::damaged(&file.path, "its rows cannot be decoded")),
            outcome => outcome.map_err(LakeError::Task)?,
        };
        outcome.or_else(|error| fault(&file.path, file.kind, file.is_current, error).map(Verdict::Faulty))
    });
    checks.buffer_unordered(jobs).boxed()
}

async fn check_file(stores: Arc<Stores>, file: Expected, depth: Depth) -> Result<Verdict> {
    let differs = |unit, found: u64, expected: u64| {
        LakeError::damaged(&file.path, format!("it has {found} {unit} instead of {expected}"))
    };
    let (store, path) = stores.locate(&file.path)?;
    let failed = |error| LakeError::Store { action: "read", what: file.path.clone(), error };
    let bytes = store.head(&path).await.map_err(failed)?.size;
    if bytes != file.bytes {
        return Err(differs("bytes", bytes, file.bytes));
    }
    let Some(expected) = file.rows.filter(|_| depth != Depth::default()) else {
        return Ok(if depth.checksums { Verdict::WithoutChecksums } else { Verdict::Intact });
    };
    let io: Arc<dyn ObjectIo> = stores;
    let source = Source::open_footer(&io, &file.path, bytes).await?;
    let lacks_checksums = depth.checksums && !source.verify_blocks().await?;
    if depth.rows {
        let what = "its rows cannot be decoded";
        let batches = source.into_batches().build().in_parquet(what)?;
        let rows = batches.try_fold(0, |rows, batch| futures::future::ok(rows + batch.num_rows() as u64)).await;
        let rows = rows.in_parquet(what)?;
        if rows != expected {
            return Err(differs("rows", rows, expected));
        }
    }
    Ok(if lacks_checksums { Verdict::WithoutChecksums } else { Verdict::Intact })
}

/// Converts an error that proves a file to be lost, and returns any other error unchanged.
fn fault(path: &str, kind: Kind, is_current: bool, error: LakeError) -> Result<Fault> {
    use parquet::errors::ParquetError;
    let problem = match error {
        error if error.is_missing() => "is missing".to_owned(),
        LakeError::Damaged { cause, .. } => format!("is damaged: {cause}"),
        // An encoding or a codec that this build lacks is not damage.
        LakeError::Parquet { what, source }
            if !matches!(source, ParquetError::NYI(_))
                && !["NYI", "Disabled feature"].iter().any(|text| source.to_string().contains(text)) =>
        {
            format!("is damaged: {what}: {source}")
        }
        error => return Err(error),
    };
    Ok(Fault { path: path.to_owned(), kind, is_current, problem })
}
