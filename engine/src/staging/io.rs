//! Writes a transaction's files, and journals their names and upload IDs.

use std::fs::{self, File};
use std::io::Write;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use coldfront_core::offload::Rule;
use coldfront_lake::io::{ObjectIo, Upload};
use coldfront_lake::offload::{self, transfer::Uploads};
use coldfront_lake::{LakeError, Result};
use iceberg::spec::{DataFile, TableMetadata};
use object_store::multipart::{MultipartStore, PartId};
use object_store::path::Path;
use tokio::task::JoinSet;

use super::transaction::{Progress, Staging};
use crate::storage::{self, TableIo};

/// This is the smallest part that S3 accepts. Some stores require all parts but the last to have the same size.
const PART_BYTES: usize = 5 << 20;
const CONCURRENT_PARTS: usize = 4;

pub struct StagedIo {
    pub staging: Arc<Staging>,
    pub table: TableIo,
    pub input: Option<u64>,
    /// The data files that this rule selects go to its bucket as soon as they are complete.
    pub offload: Option<Rule>,
}

impl StagedIo {
    pub async fn store(&self, url: &str, bytes: Bytes) -> Result<()> {
        let mut upload = self.upload(url).await?;
        upload.write(bytes).await?;
        upload.finish().await
    }
}

#[async_trait]
impl ObjectIo for StagedIo {
    async fn get(&self, url: &str) -> Result<Bytes> {
        self.table.get(url).await
    }

    async fn get_range(&self, url: &str, range: Range<u64>) -> Result<Bytes> {
        self.table.get_range(url, range).await
    }

    async fn put(&self, url: &str, bytes: Bytes) -> Result<()> {
        if url.ends_with(".avro") && self.staging.hold(url, &bytes) { Ok(()) } else { self.store(url, bytes).await }
    }

    async fn upload(&self, url: &str) -> Result<Box<dyn Upload>> {
        let upload = upload(&self.staging, url, self.input)?;
        let is_raw = url.ends_with(".avro") && self.staging.has_raw_rows.load(Relaxed);
        Ok(if is_raw { upload } else { self.table.write_through(url, upload) })
    }

    /// The rollback that follows a failure removes the files, so an outage does not delay the error.
    async fn delete(&self, _: &[String]) -> Result<()> {
        Ok(())
    }

    async fn completed(&self, metadata: &TableMetadata, file: &DataFile) -> Result<()> {
        let Some(rule) = self.offload.as_ref().filter(|rule| offload::is_selected(rule, metadata, file)) else {
            return Ok(());
        };
        let uploads = Uploads::begin(&self.table.objects.stores, rule)?;
        uploads.replace_new_file(file.file_path(), file.file_size_in_bytes()).await
    }
}

/// Journals a file and starts writing it. Aborting is left to the rollback.
pub fn upload(staging: &Arc<Staging>, url: &str, input: Option<u64>) -> Result<Box<dyn Upload>> {
    staging.begin_file(url, input)?;
    let Some(path) = storage::local_path(url) else {
        return Ok(Box::new(StoreUpload {
            staging: staging.clone(),
            url: url.to_owned(),
            buffer: BytesMut::new(),
            multipart: None,
        }));
    };
    // `object_store` would use a temporary name, which the journal would not know and a base backup may find too long.
    let file = path.parent().map_or(Ok(()), fs::create_dir_all).and_then(|()| File::create_new(path));
    // Unlike a request to a store, a write cannot bring back a file that was removed.
    staging.advance(url, Progress::Complete);
    Ok(Box::new(LocalUpload { url: url.to_owned(), file: file.map_err(|cause| unwritable(url, cause))? }))
}

struct LocalUpload {
    url: String,
    file: File,
}

#[async_trait]
impl Upload for LocalUpload {
    async fn write(&mut self, bytes: Bytes) -> Result<()> {
        self.file.write_all(&bytes).map_err(|cause| unwritable(&self.url, cause))
    }

    async fn finish(&mut self) -> Result<()> {
        Ok(())
    }

    async fn abort(&mut self) -> Result<()> {
        Ok(())
    }
}

/// Sends a small file in one request and a large one as a multipart upload.
struct StoreUpload {
    staging: Arc<Staging>,
    url: String,
    buffer: BytesMut,
    multipart: Option<Multipart>,
}

struct Multipart {
    store: Arc<dyn MultipartStore>,
    path: Path,
    id: String,
    sending: JoinSet<object_store::Result<(usize, PartId)>>,
    sent: Vec<(usize, PartId)>,
}

impl StoreUpload {
    async fn start(&mut self) -> Result<Multipart> {
        let located = self.staging.instance.stores.multipart(&self.url)?;
        let (store, path) =
            located.ok_or_else(|| LakeError::Refused(format!("{} is not an absolute path", self.url)))?;
        self.staging.advance(&self.url, Progress::Starting);
        let id = store.create_multipart(&path).await.map_err(|error| failed(&self.url, error))?;
        self.staging.advance(&self.url, Progress::Uploading(id.clone()));
        Ok(Multipart { store, path, id, sending: JoinSet::new(), sent: Vec::new() })
    }
}

impl Multipart {
    /// Starts sending a part, and waits until at most `limit` parts are in flight.
    async fn send(&mut self, url: &str, part: Bytes, limit: usize) -> Result<()> {
        let (store, path, id) = (self.store.clone(), self.path.clone(), self.id.clone());
        let number = self.sent.len() + self.sending.len();
        self.sending.spawn(async move { Ok((number, store.put_part(&path, &id, number, part.into()).await?)) });
        while let Some(sent) = match self.sending.len() > limit {
            true => self.sending.join_next().await,
            false => self.sending.try_join_next(),
        } {
            self.sent.push(sent.map_err(LakeError::Task)?.map_err(|error| failed(url, error))?);
        }
        Ok(())
    }
}

#[async_trait]
impl Upload for StoreUpload {
    async fn write(&mut self, bytes: Bytes) -> Result<()> {
        self.buffer.extend_from_slice(&bytes);
        // The buffer is never emptied here, so the last part is not empty.
        while self.buffer.len() > PART_BYTES {
            let multipart = match self.multipart.take() {
                Some(multipart) => multipart,
                None => self.start().await?,
            };
            let part = self.buffer.split_to(PART_BYTES).freeze();
            self.multipart.insert(multipart).send(&self.url, part, CONCURRENT_PARTS - 1).await?;
        }
        Ok(())
    }

    async fn finish(&mut self) -> Result<()> {
        let (url, rest) = (&self.url, self.buffer.split().freeze());
        match self.multipart.take() {
            None => self.staging.instance.stores.put(url, rest).await?,
            Some(mut multipart) => {
                multipart.send(url, rest, 0).await?;
                multipart.sent.sort_by_key(|(number, _)| *number);
                let parts = multipart.sent.into_iter().map(|(_, part)| part).collect();
                let completed = multipart.store.complete_multipart(&multipart.path, &multipart.id, parts).await;
                completed.map_err(|error| failed(url, error))?;
            }
        }
        self.staging.advance(url, Progress::Complete);
        Ok(())
    }

    async fn abort(&mut self) -> Result<()> {
        self.multipart = None;
        Ok(())
    }
}

fn failed(url: &str, error: object_store::Error) -> LakeError {
    LakeError::Store { action: "write", what: url.to_owned(), error }
}

pub fn unwritable(url: &str, cause: std::io::Error) -> LakeError {
    failed(url, object_store::Error::Generic { store: "file system", source: cause.into() })
}
