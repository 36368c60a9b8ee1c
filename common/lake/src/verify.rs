//! Verifies that the files of a table are in the store and intact. All reads bypass the caches, which could hide a loss.
//!
//! Only a definite answer counts as damage. A store that is unreachable or denies access is an error. All paths are
//! those under which this server has the files, even if the metadata names the default warehouse of another one.

pub mod lost;

use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::sync::Arc;

use coldfront_core::checksum::{self, Proof};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use iceberg::spec::{DataContentType, DataFileFormat, ManifestEntry, Snapshot, TableMetadata};

use crate::deletes::positions;
use crate::embedded::{self, Files};
use crate::error::{InParquet, LakeError, Result};
use crate::history::History;
use crate::io::ObjectIo;
use crate::manifest::avro::Decoder;
use crate::offload::transfer;
use crate::parquet::source::Source;
use crate::read::Reader;
use crate::store::{Stores, object_url};
use crate::vectors;

/// The number of concurrent requests for sizes and manifests.
pub const CONCURRENT_REQUESTS: usize = 24;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Metadata,
    History,
    ManifestList,
    Manifest,
    Data,
    Deletes,
    Statistics,
    Centroids,
}

impl Kind {
    pub fn name(self) -> &'static str {
        match self {
            Self::Metadata => "metadata file",
            Self::Centroids => "vector index file",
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
    /// A file without a recorded size is small, and is checked only together with the checksums.
    pub bytes: Option<u64>,
    /// The number of rows, if this is a Parquet file.
    pub rows: Option<u64>,
    /// The deletion vectors in the file, each of which has its own checksum.
    pub vectors: HashSet<Range<u64>>,
    /// Whether queries on the current snapshot need the file.
    pub is_current: bool,
    /// The table only remembers the file, which may have been removed.
    pub is_optional: bool,
}

impl Expected {
    pub fn small(path: &str, kind: Kind, is_current: bool) -> Self {
        let (path, vectors) = (path.to_owned(), HashSet::new());
        Self { path, kind, bytes: None, rows: None, vectors, is_current, is_optional: false }
    }

    /// Describes a data file or a delete file, without its deletion vectors.
    pub fn of_entry(entry: &ManifestEntry, is_current: bool) -> Self {
        let kind = if entry.content_type() == DataContentType::Data { Kind::Data } else { Kind::Deletes };
        Self {
            bytes: Some(entry.file_size_in_bytes()),
            rows: (entry.file_format() == DataFileFormat::Parquet).then(|| entry.record_count()),
            ..Self::small(entry.file_path(), kind, is_current)
        }
    }

    fn optional(path: &str, kind: Kind) -> Self {
        Self { is_optional: true, ..Self::small(path, kind, false) }
    }
}

#[derive(Debug, Clone)]
pub struct Fault {
    pub path: String,
    pub kind: Kind,
    pub is_current: bool,
    /// Completes a sentence that begins with the file's name, as in "is missing".
    pub problem: String,
}

/// The checks that read the content of files.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Depth {
    pub checksums: bool,
    pub rows: bool,
}

impl Depth {
    pub const ALL: Self = Self { checksums: true, rows: true };
}

pub enum Verdict {
    Intact,
    /// Checksums were requested, but the file has none. It passed the other checks.
    WithoutChecksums,
    Faulty(Fault),
}

/// The files that a table refers to.
#[derive(Default)]
pub struct Inventory {
    /// The files that have not been found faulty yet.
    pub files: Vec<Expected>,
    /// The metadata files, history files, manifest lists and manifests that could not be read.
    pub faults: Vec<Fault>,
    /// The paths of both.
    pub paths: HashSet<String>,
    /// The table's metadata, unless its file is lost.
    pub metadata: Option<Arc<TableMetadata>>,
}

impl Inventory {
    /// Reads the manifests of the current snapshot and, with `has_history`, those of all other snapshots.
    pub async fn read(stores: &Arc<Stores>, metadata: &Arc<TableMetadata>, has_history: bool) -> Result<Self> {
        let reader = Reader::uncached(stores.clone());
        let mut inventory = Self { metadata: Some(metadata.clone()), ..Self::default() };
        let current = metadata.current_snapshot().map(|snapshot| &**snapshot);
        inventory.add_snapshots(&reader, metadata, current.into_iter().collect(), true).await?;
        if has_history {
            inventory.add_history(&reader, metadata).await?;
            inventory.add_auxiliary_files(metadata, stores.lake.is_embedded());
        }
        let own = |path: &str| object_url::resolve(&stores.lake, path).into_owned();
        inventory.paths = inventory.paths.iter().map(|path| own(path)).collect();
        inventory.files.iter_mut().for_each(|file| file.path = own(&file.path));
        inventory.faults.iter_mut().for_each(|fault| fault.path = own(&fault.path));
        Ok(inventory)
    }

    /// Like [`Self::read`], for a metadata file of the embedded lake, which is part of the result.
    pub async fn of_metadata_file(stores: &Arc<Stores>, location: &str, has_history: bool) -> Result<Self> {
        let path = object_url::resolve(&stores.lake, location).into_owned();
        let (files, file) = (Files::of(stores), path.clone());
        let read = move || files.json(&file).and_then(|_| files.metadata(&file));
        let file = Expected::small(&path, Kind::Metadata, true);
        let mut inventory = match tokio::task::spawn_blocking(read).await.map_err(LakeError::Task)? {
            Ok(metadata) => Self::read(stores, &Arc::new(metadata), has_history).await?,
            Err(embedded::Error::Lost(_)) => {
                let error = check_small_file(stores, &file).await.err();
                let error = error.unwrap_or_else(|| LakeError::damaged(&path, "it does not describe a table"));
                let faults = vec![fault(&path, Kind::Metadata, true, error)?];
                return Ok(Self { faults, paths: HashSet::from([path]), ..Self::default() });
            }
            Err(error) => return Err(LakeError::Refused(error.to_string())),
        };
        inventory.add(file);
        Ok(inventory)
    }

    async fn add_history(&mut self, reader: &Reader, metadata: &Arc<TableMetadata>) -> Result<()> {
        let history = History::read(&**reader.io(), metadata).await?;
        for path in &history.lost {
            let problem = "is missing or damaged".to_owned();
            self.faults.push(Fault { path: path.clone(), kind: Kind::History, is_current: false, problem });
            self.paths.insert(path.clone());
        }
        history.files().iter().for_each(|path| self.add(Expected::optional(path, Kind::History)));
        let complete = if history.entries.is_empty() { metadata.clone() } else { Arc::new(history.restore(metadata)?) };
        let all = complete.snapshots().map(|snapshot| &**snapshot).collect();
        self.add_snapshots(reader, metadata, all, false).await
    }

    /// Adds the files outside the snapshots. The metadata files of a REST catalog are that catalog's own.
    fn add_auxiliary_files(&mut self, metadata: &TableMetadata, is_embedded: bool) {
        let statistics = (metadata.statistics_iter().map(|file| (&file.statistics_path, file.file_size_in_bytes)))
            .chain(metadata.partition_statistics_iter().map(|file| (&file.statistics_path, file.file_size_in_bytes)));
        for (path, bytes) in statistics {
            self.add(Expected { bytes: Some(bytes.unsigned_abs()), ..Expected::small(path, Kind::Statistics, false) });
        }
        vectors::Index::all(metadata).for_each(|index| self.add(Expected::small(&index.url, Kind::Centroids, false)));
        vectors::files(metadata).for_each(|path| self.add(Expected::optional(path, Kind::Centroids)));
        let earlier = metadata.metadata_log().iter().map(|entry| &entry.metadata_file);
        for path in earlier.filter(|path| is_embedded && path.starts_with(metadata.location())) {
            self.add(Expected::optional(path, Kind::Metadata));
        }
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
                Ok(list) => {
                    self.files.push(Expected::small(path, Kind::ManifestList, is_current));
                    manifests.extend(list.into_iter().filter(|m| self.paths.insert(m.manifest_path.clone())));
                }
                Err(error) => self.faults.push(fault(path, Kind::ManifestList, is_current, error)?),
            }
        }
        let mut contents = stream::iter(manifests)
            .map(|manifest| async move { (reader.manifest(&manifest).await, manifest.manifest_path) })
            .buffered(CONCURRENT_REQUESTS);
        let mut vectors = HashMap::<String, HashSet<Range<u64>>>::new();
        while let Some((content, path)) = contents.next().await {
            let entries = match content {
                Ok(content) => content.entries,
                Err(error) => {
                    self.faults.push(fault(&path, Kind::Manifest, is_current, error)?);
                    continue;
                }
            };
            self.files.push(Expected::small(&path, Kind::Manifest, is_current));
            for entry in entries.iter().filter(|entry| entry.is_alive()) {
                let (path, file) = (entry.file_path(), &entry.data_file);
                if let (Some(offset @ 0..), Some(length @ 1..)) = (file.content_offset(), file.content_size_in_bytes())
                {
                    vectors.entry(path.to_owned()).or_default().insert(offset as u64..offset as u64 + length as u64);
                }
                self.add(Expected::of_entry(entry, is_current));
            }
        }
        for file in &mut self.files {
            file.vectors.extend(vectors.remove(&file.path).unwrap_or_default());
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
        Err(error) => {
            let lost = fault(snapshot.manifest_list(), Kind::ManifestList, true, error)?;
            Ok(Some(object_url::resolve(&stores.lake, &lost.path).into_owned()))
        }
    }
}

/// Checks `jobs` files at a time, and yields a verdict for each.
pub fn check(stores: &Arc<Stores>, files: Vec<Expected>, depth: Depth, jobs: usize) -> BoxStream<'_, Result<Verdict>> {
    stream::iter(files).map(move |file| check_one(stores, file, depth)).buffer_unordered(jobs).boxed()
}

pub async fn check_one(stores: &Arc<Stores>, file: Expected, depth: Depth) -> Result<Verdict> {
    let outcome = match tokio::spawn(check_file(stores.clone(), file.clone(), depth)).await {
        // The Parquet decoder can panic on invalid pages.
        Err(error) if error.is_panic() => Err(LakeError::damaged(&file.path, "its rows cannot be decoded")),
        outcome => outcome.map_err(LakeError::Task)?,
    };
    match outcome {
        Err(error) if error.is_missing() && file.is_optional => Ok(Verdict::Intact),
        Err(error) => fault(&file.path, file.kind, file.is_current, error).map(Verdict::Faulty),
        verdict => verdict,
    }
}

async fn check_small_file(stores: &Stores, file: &Expected) -> Result<Verdict> {
    let content = stores.get(&file.path).await?;
    if checksum::verify(&file.path, &content)? != Proof::Absent {
        return Ok(Verdict::Intact);
    }
    let is_avro = matches!(file.kind, Kind::Manifest | Kind::ManifestList | Kind::History);
    if is_avro && Decoder::new(&content).and_then(|decoder| decoder.records(|_| Some(()))).is_none() {
        return Err(LakeError::damaged(&file.path, "its records cannot be decoded"));
    }
    Ok(Verdict::WithoutChecksums)
}

async fn check_file(stores: Arc<Stores>, file: Expected, depth: Depth) -> Result<Verdict> {
    let Some(recorded) = file.bytes else {
        return if depth.checksums { check_small_file(&stores, &file).await } else { Ok(Verdict::Intact) };
    };
    let differs = |unit, found: u64, expected: u64| {
        LakeError::damaged(&file.path, format!("it has {found} {unit} instead of {expected}"))
    };
    let bytes = stores.head(&file.path).await?.size;
    if bytes != recorded {
        return Err(differs("bytes", bytes, recorded));
    }
    if depth.checksums && !file.vectors.is_empty() {
        for range in &file.vectors {
            positions::vector_at(&*stores, &file.path, range.clone()).await?;
        }
        return Ok(Verdict::Intact);
    }
    let Some(expected) = file.rows.filter(|_| depth != Depth::default()) else {
        return Ok(if depth.checksums { Verdict::WithoutChecksums } else { Verdict::Intact });
    };
    let io: Arc<dyn ObjectIo> = stores.clone();
    let source = Source::open_footer(&io, &file.path, bytes).await?;
    let lacks_checksums = depth.checksums && !source.verify_blocks().await?;
    if lacks_checksums && let Some(stub) = stores.stub_to_follow(&file.path)? {
        transfer::verify(&stores, &stub).await?;
    }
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
