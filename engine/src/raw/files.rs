//! Stages the files that DuckDB creates for raw SQL.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use async_trait::async_trait;
use bytes::Bytes;
use coldfront_lake::Result;
use coldfront_lake::io::Upload;
use uuid::Uuid;
use uuid::fmt::Hyphenated;

use crate::staging::{self, Staging};
use crate::storage::{self, Objects, WriteObserver};

/// The raw statements that may be writing to the lake, by connection.
#[derive(Default)]
pub struct RawWrites(Mutex<HashMap<u64, Statement>>);

struct Statement {
    staging: Arc<Staging>,
    may_export: bool,
    manifests: Vec<Arc<HeldManifest>>,
}

/// Keeps a statement registered, and its manifests readable.
pub struct RawWrite<'a> {
    all: &'a RawWrites,
    connection: u64,
}

impl RawWrites {
    /// Registers a statement. Exported files belong to the user and can have any name, so the files of a statement that
    /// `may_export` are journaled only when they appear in a snapshot.
    pub fn begin(&self, connection: u64, staging: Arc<Staging>, may_export: bool) -> RawWrite<'_> {
        self.lock().insert(connection, Statement { staging, may_export, manifests: Vec::new() });
        RawWrite { all: self, connection }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<u64, Statement>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for RawWrite<'_> {
    fn drop(&mut self) {
        self.all.lock().remove(&self.connection);
    }
}

impl WriteObserver for RawWrites {
    fn creating(&self, connection: Option<u64>, url: &str) -> Result<Option<Box<dyn Upload>>> {
        let mut statements = self.lock();
        let name = url.rsplit('/').next().unwrap_or(url);
        if is_manifest(name) {
            // DuckDB writes manifests on a connection of its own, so all running statements share them.
            let Some(any) = statements.values().next() else { return Ok(None) };
            let manifest =
                Arc::new(HeldManifest { objects: any.staging.instance.objects.clone(), url: url.to_owned() });
            statements.values_mut().for_each(|statement| statement.manifests.push(manifest.clone()));
            return Ok(Some(Box::new(MemoryUpload { manifest, content: Vec::new() })));
        }
        match connection.and_then(|connection| statements.get(&connection)) {
            Some(Statement { staging, may_export: false, .. }) if after_uuid(name).is_some() => {
                if storage::is_local(url) {
                    staging.adopt(url);
                    return Ok(None);
                }
                staging::upload(staging, url, None).map(Some)
            }
            _ => Ok(None),
        }
    }
}

/// Recognises `<uuid>-m<number>.avro` and `snap-<id>-<uuid>.avro`.
fn is_manifest(name: &str) -> bool {
    let Some(stem) = name.strip_suffix(".avro") else { return false };
    let end = stem.get(stem.len().saturating_sub(Hyphenated::LENGTH)..).unwrap_or_default();
    after_uuid(stem).is_some_and(|rest| rest.starts_with("-m"))
        || (stem.starts_with("snap-") && after_uuid(end).is_some())
}

/// Returns the rest of a name that starts with a UUID.
fn after_uuid(name: &str) -> Option<&str> {
    let (start, rest) = name.split_at_checked(Hyphenated::LENGTH)?;
    Uuid::try_parse(start).ok().map(|_| rest)
}

struct HeldManifest {
    objects: Arc<Objects>,
    url: String,
}

impl Drop for HeldManifest {
    fn drop(&mut self) {
        self.objects.release(&self.url);
    }
}

struct MemoryUpload {
    manifest: Arc<HeldManifest>,
    content: Vec<u8>,
}

#[async_trait]
impl Upload for MemoryUpload {
    async fn write(&mut self, bytes: Bytes) -> Result<()> {
        self.content.extend_from_slice(&bytes);
        Ok(())
    }

    async fn finish(&mut self) -> Result<()> {
        self.manifest.objects.hold(&self.manifest.url, std::mem::take(&mut self.content).into());
        Ok(())
    }

    async fn abort(&mut self) -> Result<()> {
        Ok(())
    }
}
