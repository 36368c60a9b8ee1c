//! The object I/O that the readers and writers of this crate need.
//!
//! The compactor uses [`Stores`] directly. The engine puts its cache and its staging journal in between.

use std::ops::Range;

use async_trait::async_trait;
use bytes::Bytes;
use iceberg::spec::{DataFile, TableMetadata};
use object_store::buffered::BufWriter;
use tokio::io::AsyncWriteExt;

use crate::error::{LakeError, Result};
use crate::store::Stores;

#[async_trait]
pub trait ObjectIo: Send + Sync {
    async fn get(&self, url: &str) -> Result<Bytes>;

    async fn get_range(&self, url: &str, range: Range<u64>) -> Result<Bytes>;

    async fn put(&self, url: &str, bytes: Bytes) -> Result<()>;

    /// Starts writing an object whose length is not yet known.
    async fn upload(&self, url: &str) -> Result<Box<dyn Upload>>;

    /// Deletes objects that were written but will not be committed. A missing object is not an error.
    async fn delete(&self, urls: &[String]) -> Result<()>;

    /// Is told of each data file that a table writer has completed.
    async fn completed(&self, _metadata: &TableMetadata, _file: &DataFile) -> Result<()> {
        Ok(())
    }
}

/// An object that is being written. At most one of `finish` and `abort` is called, and nothing after it.
#[async_trait]
pub trait Upload: Send {
    async fn write(&mut self, bytes: Bytes) -> Result<()>;

    async fn finish(&mut self) -> Result<()>;

    async fn abort(&mut self) -> Result<()>;
}

/// Deletes uncommitted files if possible. The compactor's orphan task removes any that remain.
pub async fn discard(io: &dyn ObjectIo, urls: &[String]) {
    if let Err(error) = io.delete(urls).await {
        tracing::debug!(%error, "could not delete uncommitted files");
    }
}

#[async_trait]
impl ObjectIo for Stores {
    async fn get(&self, url: &str) -> Result<Bytes> {
        Stores::get(self, url).await
    }

    async fn get_range(&self, url: &str, range: Range<u64>) -> Result<Bytes> {
        Stores::get_range(self, url, range).await
    }

    async fn put(&self, url: &str, bytes: Bytes) -> Result<()> {
        Stores::put(self, url, bytes).await
    }

    async fn upload(&self, url: &str) -> Result<Box<dyn Upload>> {
        Ok(Box::new(StoreUpload { url: url.to_owned(), writer: self.writer(url)? }))
    }

    async fn delete(&self, urls: &[String]) -> Result<()> {
        self.remove(urls).await.map(drop)
    }
}

struct StoreUpload {
    url: String,
    writer: BufWriter,
}

impl StoreUpload {
    fn error(&self, source: impl Into<std::io::Error>) -> LakeError {
        LakeError::Upload { what: self.url.clone(), source: source.into() }
    }
}

#[async_trait]
impl Upload for StoreUpload {
    async fn write(&mut self, bytes: Bytes) -> Result<()> {
        self.writer.put(bytes).await.map_err(|error| self.error(error))
    }

    async fn finish(&mut self) -> Result<()> {
        self.writer.shutdown().await.map_err(|error| self.error(error))
    }

    async fn abort(&mut self) -> Result<()> {
        self.writer.abort().await.map_err(|error| self.error(error))
    }
}
