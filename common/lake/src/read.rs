//! Fetches and decodes manifest lists and manifests. These files are immutable, so they can be cached by URL.

use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use iceberg::spec::{ManifestFile, Snapshot, TableMetadata};

use crate::error::{LakeError, Result};
use crate::io::ObjectIo;
use crate::manifest;
pub use crate::manifest::ManifestContent;

const CACHE_BYTES: usize = 24 * 1024 * 1024;
const CONCURRENT_READS: usize = 24;

/// Small files that were recently read or written. Several readers can share one cache.
pub struct Cache(foyer::Cache<String, Bytes>);

impl Default for Cache {
    fn default() -> Self {
        // A single shard lets a large manifest use the whole capacity.
        let builder = foyer::CacheBuilder::new(CACHE_BYTES).with_shards(1);
        Self(builder.with_weighter(|url: &String, bytes: &Bytes| url.len() + bytes.len()).build())
    }
}

#[derive(Clone)]
pub struct Reader {
    io: Arc<dyn ObjectIo>,
    cache: Option<Arc<Cache>>,
}

impl Reader {
    pub fn new(io: Arc<dyn ObjectIo>, cache: Arc<Cache>) -> Self {
        Self { io, cache: Some(cache) }
    }

    /// Creates a reader for an `io` that does its own caching.
    pub fn uncached(io: Arc<dyn ObjectIo>) -> Self {
        Self { io, cache: None }
    }

    pub fn io(&self) -> &Arc<dyn ObjectIo> {
        &self.io
    }

    /// Returns the manifests of a snapshot.
    pub async fn manifests(&self, metadata: &TableMetadata, snapshot: &Snapshot) -> Result<Vec<ManifestFile>> {
        let url = snapshot.manifest_list();
        if url.is_empty() {
            return Err(LakeError::Refused(format!(
                "snapshot {} of format version 1 lists its manifests in the metadata file, which is not supported: \
                 use the engine that wrote the table to upgrade it to format version 2",
                snapshot.snapshot_id()
            )));
        }
        let bytes = self.get(url).await?;
        let manifests = manifest::decode_list(url, &bytes)?;
        // Every task reads the current list. The lists of a long history would only evict more useful files.
        if metadata.current_snapshot_id() == Some(snapshot.snapshot_id()) {
            self.cache(url, &bytes);
        }
        Ok(manifests)
    }

    /// Returns the manifests of the current snapshot, if the table has one.
    pub async fn current_manifests(&self, metadata: &TableMetadata) -> Result<Vec<ManifestFile>> {
        match metadata.current_snapshot() {
            Some(snapshot) => self.manifests(metadata, snapshot).await,
            None => Ok(Vec::new()),
        }
    }

    /// Returns the entries of a manifest, including those of removed files.
    pub async fn manifest(&self, file: &ManifestFile) -> Result<ManifestContent> {
        let url = &file.manifest_path;
        if file.key_metadata.is_some() {
            return Err(LakeError::Refused(format!("manifest {url} is encrypted, which is not supported")));
        }
        let bytes = self.get(url).await?;
        // Decoding runs in its own task, so that a caller that reads several manifests uses several cores.
        let (file, encoded) = (file.clone(), bytes.clone());
        let content =
            tokio::spawn(async move { manifest::decode(&file, &encoded) }).await.map_err(LakeError::Task)??;
        self.cache(url, &bytes);
        Ok(content)
    }

    /// Reads several manifests concurrently, and yields them in order.
    pub fn each_manifest(&self, files: Vec<ManifestFile>) -> BoxStream<'_, Result<(ManifestFile, ManifestContent)>> {
        let reads = futures::stream::iter(files)
            .map(move |file| async move { self.manifest(&file).await.map(|content| (file, content)) });
        reads.buffered(CONCURRENT_READS).boxed()
    }

    /// Returns a file from the cache or the store. The caller caches it once it has proved to be intact.
    pub(crate) async fn get(&self, url: &str) -> Result<Bytes> {
        match self.cache.as_ref().and_then(|cache| cache.0.get(url)) {
            Some(entry) => Ok(entry.value().clone()),
            None => self.io.get(url).await,
        }
    }

    pub(crate) fn cache(&self, url: &str, bytes: &Bytes) {
        if let Some(cache) = &self.cache
            && bytes.len() < CACHE_BYTES
            && !cache.0.contains(url)
        {
            cache.0.insert(url.to_owned(), bytes.clone());
        }
    }
}
