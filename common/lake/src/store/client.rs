//! Reads, writes, lists and removes the objects of a lake.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::store::{Access, Limits, ObjectUrl};
use bytes::Bytes;
use coldfront_core::frame::Lake;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt, TryStreamExt};
use object_store::buffered::BufWriter;
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt, RetryConfig};

use crate::error::{LakeError, Result};

/// How long one request may take, and all tries of it together.
const REQUEST_LIMIT: Duration = Duration::from_secs(120);
const RETRY_LIMIT: Duration = Duration::from_secs(180);
/// Single deletes under way at once, where a store has no bulk delete.
const DELETES_AT_ONCE: usize = 16;
/// Objects of one bulk delete; the most that S3 takes.
const DELETE_BATCH: usize = 1000;
/// Batches under way at once.
const BATCHES_AT_ONCE: usize = 8;
/// Parts of a long object, and how many are under way at once.
const PART_BYTES: usize = 5 * 1024 * 1024;
const PARTS_AT_ONCE: usize = 4;
/// Objects of a page of a listing, to count requests by.
const LIST_PAGE: u64 = 1000;

/// The stores of a lake, opened when first needed.
pub struct Stores {
    access: Access,
    open: Mutex<HashMap<(String, String), Arc<dyn ObjectStore>>>,
    requests: AtomicU64,
}

/// Objects that were and were not removed.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Removed {
    pub objects: u64,
    pub failed: u64,
}

impl Stores {
    pub fn new(lake: &Lake, vended: HashMap<String, String>) -> Self {
        Self { access: Access::new(lake, vended), open: Mutex::default(), requests: AtomicU64::new(0) }
    }

    /// Requests made so far; retries inside a store's client are not counted.
    pub fn requests(&self) -> u64 {
        self.requests.load(Relaxed)
    }

    fn locate(&self, url: &str) -> Result<(Arc<dyn ObjectStore>, Path)> {
        let place = ObjectUrl::parse(url);
        let path = place.path()?;
        let key = (place.scheme.to_owned(), place.bucket.to_owned());
        let mut open = self.open.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        if let Some(store) = open.get(&key) {
            return Ok((Arc::clone(store), path));
        }
        let store = crate::store::open(&self.access, &place, &limits())?;
        open.insert(key, Arc::clone(&store));
        Ok((store, path))
    }

    /// A whole object.
    pub async fn get(&self, url: &str) -> Result<Bytes> {
        let (store, path) = self.locate(url)?;
        self.requests.fetch_add(1, Relaxed);
        let answer = async { store.get(&path).await?.bytes().await }.await;
        answer.map_err(|source| failed("read", url, source))
    }

    pub async fn get_range(&self, url: &str, range: Range<u64>) -> Result<Bytes> {
        let (store, path) = self.locate(url)?;
        self.requests.fetch_add(1, Relaxed);
        store.get_range(&path, range).await.map_err(|source| failed("read", url, source))
    }

    pub async fn put(&self, url: &str, bytes: Bytes) -> Result<()> {
        let (store, path) = self.locate(url)?;
        self.requests.fetch_add(1, Relaxed);
        store.put(&path, bytes.into()).await.map(drop).map_err(|source| failed("write", url, source))
    }

    /// Writes an object of any length; one request if it is short, a multipart upload otherwise.
    pub fn writer(&self, url: &str) -> Result<BufWriter> {
        let (store, path) = self.locate(url)?;
        self.requests.fetch_add(1, Relaxed);
        Ok(BufWriter::with_capacity(store, path, PART_BYTES).with_max_concurrency(PARTS_AT_ONCE))
    }

    /// Everything below a location, page by page, with the URL that leads to it.
    pub fn list(self: &Arc<Self>, location: &str) -> Result<BoxStream<'static, Result<(String, ObjectMeta)>>> {
        let place = ObjectUrl::parse(location);
        let (store, path) = self.locate(location)?;
        let base = match (place.scheme, location.contains("://")) {
            ("file", true) => "file:///".to_owned(),
            ("file", false) => "/".to_owned(),
            (scheme, _) => format!("{scheme}://{}/", place.bucket),
        };
        let (location, stores) = (location.to_owned(), Arc::clone(self));
        let mut seen = 0u64;
        let objects = store.list(Some(&path)).map(move |found| {
            if seen.is_multiple_of(LIST_PAGE) {
                stores.requests.fetch_add(1, Relaxed);
            }
            seen += 1;
            match found {
                Ok(meta) => Ok((format!("{base}{}", meta.location), meta)),
                Err(source) => Err(failed("list", &location, source)),
            }
        });
        Ok(objects.boxed())
    }

    /// Removes objects in batches; one by one where the store refuses batches. What is gone already counts as removed.
    pub async fn remove(&self, urls: &[String]) -> Result<Removed> {
        let mut by_store: HashMap<(&str, &str), Vec<&String>> = HashMap::new();
        for url in urls {
            let place = ObjectUrl::parse(url);
            by_store.entry((place.scheme, place.bucket)).or_default().push(url);
        }
        let mut batches = Vec::new();
        for batch in by_store.values().flat_map(|urls| urls.chunks(DELETE_BATCH)) {
            let Some(first) = batch.first() else { continue };
            let (store, _) = self.locate(first)?;
            let paths = batch.iter().map(|url| ObjectUrl::parse(url).path()).collect::<Result<Vec<_>, _>>()?;
            batches.push((store, paths));
        }
        let removals: Vec<_> =
            batches.into_iter().map(|(store, paths)| self.remove_batch(store, paths).boxed()).collect();
        let removed: Vec<Removed> = futures::stream::iter(removals).buffer_unordered(BATCHES_AT_ONCE).collect().await;
        Ok(removed.iter().fold(Removed::default(), |sum, batch| Removed {
            objects: sum.objects + batch.objects,
            failed: sum.failed + batch.failed,
        }))
    }

    async fn remove_batch(&self, store: Arc<dyn ObjectStore>, paths: Vec<Path>) -> Removed {
        self.requests.fetch_add(1, Relaxed);
        let in_bulk = store.delete_stream(futures::stream::iter(paths.clone().into_iter().map(Ok)).boxed());
        let gone =
            |answer: &Result<Path, object_store::Error>| matches!(answer, Err(object_store::Error::NotFound { .. }));
        let done: Result<Vec<_>, _> =
            in_bulk.filter(|answer| futures::future::ready(!gone(answer))).try_collect().await;
        match done {
            Ok(_) => Removed { objects: paths.len() as u64, failed: 0 },
            Err(error) => {
                tracing::debug!(%error, "a bulk delete failed; deleting one by one");
                self.remove_one_by_one(&store, paths).await
            }
        }
    }

    async fn remove_one_by_one(&self, store: &Arc<dyn ObjectStore>, paths: Vec<Path>) -> Removed {
        self.requests.fetch_add(paths.len() as u64, Relaxed);
        let answers: Vec<bool> = futures::stream::iter(paths)
            .map(|path| async move {
                match store.delete(&path).await {
                    Ok(()) | Err(object_store::Error::NotFound { .. }) => true,
                    Err(error) => {
                        tracing::warn!(object = %path, %error, "cannot remove an object; the next pass tries again");
                        false
                    }
                }
            })
            .buffer_unordered(DELETES_AT_ONCE)
            .collect()
            .await;
        let objects = answers.iter().filter(|done| **done).count() as u64;
        Removed { objects, failed: answers.len() as u64 - objects }
    }
}

fn failed(action: &'static str, what: &str, source: object_store::Error) -> LakeError {
    LakeError::Store { action, what: what.to_owned(), source }
}

fn limits() -> Limits {
    let retries = RetryConfig { max_retries: 5, retry_timeout: RETRY_LIMIT, ..RetryConfig::default() };
    Limits { request: REQUEST_LIMIT, retries }
}
