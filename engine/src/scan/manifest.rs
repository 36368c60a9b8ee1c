//! The manifests of a snapshot, which are loaded when a scan cannot prune them, and cached in parsed form.
//!
//! The manifest list only has the bounds of partition values, and a table that is tiered by rows has no partitions. The
//! first load of a data manifest therefore leaves an [`Outline`], which is small enough to stay in the cache. Later scans use
//! it to skip the manifest, so a query of one file costs the same whether the table has a thousand files or a million.

use std::any::Any;
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};

use coldfront_lake::io::ObjectIo;
use coldfront_lake::manifest::{self, ManifestContent};
use coldfront_lake::metadata::conversions;
use coldfront_lake::{LakeError, Result};
use iceberg::spec::{ManifestFile, TableMetadata};
use twox_hash::XxHash64;

use super::data_file::DataFile;
use super::statistics::Statistics;
use crate::cache::Key;
use crate::storage::TableIo;

pub type DataFiles = Vec<Arc<DataFile>>;

pub fn hash_of(path: impl AsRef<[u8]>) -> u64 {
    XxHash64::oneshot(0, path.as_ref())
}

/// Fetches a file of metadata and decodes it. One that cannot be decoded does not stay in the cache.
pub async fn parse<T>(io: &TableIo, url: &str, decode: impl FnOnce(&[u8]) -> Result<T>) -> Result<T> {
    let bytes = io.get(url).await?;
    decode(&bytes).inspect_err(|_| io.object(url).evict(bytes.len() as u64))
}

/// A manifest whose live entries are cached as a `T`.
pub struct Manifest<T> {
    pub file: ManifestFile,
    pub key: Key,
    /// This saves a cache lookup for each manifest and query.
    parsed: Mutex<Weak<T>>,
}

impl<T: Any + Send + Sync> Manifest<T> {
    pub fn new(io: &TableIo, file: ManifestFile) -> Self {
        // Entries inherit the sequence number, which changes if a commit is retried with the same manifest.
        let key = io.key.child(format!("{} {}", file.sequence_number, file.manifest_path));
        Self { file, key, parsed: Mutex::default() }
    }

    pub fn in_memory(&self) -> Option<Arc<T>> {
        self.parsed.lock().unwrap_or_else(PoisonError::into_inner).upgrade()
    }

    /// `convert` gets the live entries, and returns their cached form and its size.
    pub async fn load(&self, io: &TableIo, convert: impl FnOnce(ManifestContent) -> (T, usize)) -> Result<Arc<T>> {
        if let Some(parsed) = self.in_memory() {
            return Ok(parsed);
        }
        let load = async {
            let mut content = parse(io, &self.file.manifest_path, |bytes| manifest::decode(&self.file, bytes)).await?;
            content.entries.retain(|entry| entry.is_alive());
            Ok::<_, LakeError>(convert(content))
        };
        let parsed = io.objects.cache.get_or_parse(self.key, load).await?;
        *self.parsed.lock().unwrap_or_else(PoisonError::into_inner) = Arc::downgrade(&parsed);
        Ok(parsed)
    }
}

/// What holds for all files of a data manifest.
pub struct Outline {
    pub statistics: Statistics,
    /// This includes deleted rows.
    pub rows: u64,
    /// The sorted [hashes](hash_of) of the paths.
    paths: Box<[u64]>,
}

impl Outline {
    fn of(files: &DataFiles) -> Self {
        let mut paths: Box<[u64]> = files.iter().map(|file| hash_of(&*file.url)).collect();
        paths.sort_unstable();
        let statistics = Statistics::of_all(files.iter().map(|file| &file.statistics));
        Self { statistics, rows: files.iter().map(|file| file.rows).sum(), paths }
    }

    pub fn may_have(&self, path_hash: u64) -> bool {
        self.paths.binary_search(&path_hash).is_ok()
    }
}

pub struct DataManifest {
    pub manifest: Manifest<DataFiles>,
    /// What the manifest list says about the partitions.
    pub partitions: Statistics,
    outline: OnceLock<Arc<Outline>>,
}

impl DataManifest {
    pub fn new(io: &TableIo, file: ManifestFile, metadata: &TableMetadata) -> Self {
        let spec = metadata.partition_spec_by_id(file.partition_spec_id);
        let partitions = spec.map(|spec| Statistics::of_manifest(&file, &conversions::file_schema(metadata), spec));
        Self { manifest: Manifest::new(io, file), partitions: partitions.unwrap_or_default(), outline: OnceLock::new() }
    }

    fn outline_key(&self) -> Key {
        self.manifest.key.block(0)
    }

    /// Returns `None` unless the manifest has been loaded before.
    pub fn outline(&self, io: &TableIo) -> Option<&Outline> {
        if self.outline.get().is_none() {
            let cached = io.objects.cache.parsed(self.outline_key())?;
            self.outline.get_or_init(|| cached);
        }
        self.outline.get().map(|outline| &**outline)
    }

    pub async fn files(&self, io: &TableIo) -> Result<Arc<DataFiles>> {
        let convert = |content: ManifestContent| {
            let describe = |entry: &iceberg::spec::ManifestEntry| {
                let sequence_number = entry.sequence_number().unwrap_or(0);
                Arc::new(DataFile::new(&content.schema, &content.spec, entry.data_file(), sequence_number))
            };
            let files: DataFiles = content.entries.iter().map(describe).collect();
            let bytes = files.iter().map(|file| file.memory_bytes()).sum();
            (files, bytes)
        };
        let files = self.manifest.load(io, convert).await?;
        if self.outline(io).is_none() {
            let outline = Outline::of(&files);
            let bytes = outline.statistics.memory_bytes() + size_of_val(&*outline.paths);
            self.outline.get_or_init(|| io.objects.cache.add_parsed(self.outline_key(), outline, bytes));
        }
        Ok(files)
    }
}
