//! The I/O of one table. Reads use the cache, and writes fill it.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use coldfront_core::frame::ScanCounts;
use coldfront_lake::Result;
use coldfront_lake::io::{ObjectIo, Upload};
use coldfront_lake::parquet::checksum::BLOCK_BYTES;

use super::{Object, Objects};
use crate::cache::Key;

/// What the scans of one query have done, for EXPLAIN ANALYZE.
#[derive(Default)]
pub struct Counters {
    pub files: AtomicU64,
    pub files_pruned: AtomicU64,
    pub requests: AtomicU64,
    pub cache_hits: AtomicU64,
}

impl Counters {
    /// Adds the I/O of a scan that has not chosen any files yet.
    pub fn add(&self, other: &Self) {
        self.requests.fetch_add(other.requests.load(Relaxed), Relaxed);
        self.cache_hits.fetch_add(other.cache_hits.load(Relaxed), Relaxed);
    }

    pub fn get(&self) -> ScanCounts {
        ScanCounts {
            files: self.files.load(Relaxed),
            files_pruned: self.files_pruned.load(Relaxed),
            requests: self.requests.load(Relaxed),
            cache_hits: self.cache_hits.load(Relaxed),
        }
    }
}

#[derive(Clone)]
pub struct TableIo {
    pub objects: Arc<Objects>,
    pub key: Key,
    pub counters: Arc<Counters>,
}

impl TableIo {
    pub fn object(&self, url: impl Into<Arc<str>>) -> Object {
        Object::new(self.clone(), url.into())
    }

    /// Makes an upload add its blocks to the cache. The operating system already caches local files.
    pub fn write_through(&self, url: &str, upload: Box<dyn Upload>) -> Box<dyn Upload> {
        let object = self.object(url);
        if object.is_local() {
            upload
        } else {
            Box::new(WriteThrough { upload, object, next: 0, rest: BytesMut::new() })
        }
    }
}

#[async_trait]
impl ObjectIo for TableIo {
    async fn get(&self, url: &str) -> Result<Bytes> {
        match self.objects.held(url) {
            Some(bytes) => Ok(bytes),
            None => self.object(url).read_all().await,
        }
    }

    async fn get_range(&self, url: &str, range: Range<u64>) -> Result<Bytes> {
        self.object(url).read_bytes(range, None).await
    }

    async fn put(&self, url: &str, bytes: Bytes) -> Result<()> {
        self.objects.stores.put(url, bytes.clone()).await?;
        self.object(url).add_blocks(0..bytes.len() as u64 / BLOCK_BYTES + 1, &bytes).await;
        Ok(())
    }

    async fn upload(&self, url: &str) -> Result<Box<dyn Upload>> {
        Ok(self.write_through(url, self.objects.stores.upload(url).await?))
    }

    async fn delete(&self, urls: &[String]) -> Result<()> {
        self.objects.stores.delete(urls).await
    }
}

struct WriteThrough {
    upload: Box<dyn Upload>,
    object: Object,
    /// The index and the bytes of the incomplete block.
    next: u64,
    rest: BytesMut,
}

#[async_trait]
impl Upload for WriteThrough {
    async fn write(&mut self, bytes: Bytes) -> Result<()> {
        self.rest.extend_from_slice(&bytes);
        let count = self.rest.len() as u64 / BLOCK_BYTES;
        if count > 0 {
            let complete = self.rest.split_to((count * BLOCK_BYTES) as usize).freeze();
            self.object.add_blocks(self.next..self.next + count, &complete).await;
            self.next += count;
        }
        self.upload.write(bytes).await
    }

    async fn finish(&mut self) -> Result<()> {
        self.upload.finish().await?;
        self.object.add_blocks(self.next..self.next + 1, &self.rest.split().freeze()).await;
        Ok(())
    }

    async fn abort(&mut self) -> Result<()> {
        self.object.evict(self.next * BLOCK_BYTES);
        self.upload.abort().await
    }
}
