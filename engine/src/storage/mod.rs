//! All object I/O of an instance: cached access to the files of tables, and the file system that DuckDB uses for raw SQL.
//!
//! DuckDB has none of the lake's credentials. It contacts an object store only with a secret that raw SQL has created.

mod file_system;
mod footer;
mod local;
mod object;
mod open_files;
mod pieces;
mod table_io;

use std::collections::HashMap;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use bytes::Bytes;
use coldfront_core::frame::{Failure, Lake};
use coldfront_lake::store::Stores;
use iceberg::spec::TableMetadata;
use tokio::runtime::Handle;

use crate::cache::{Cache, Key};
use crate::duckdb::file_system::Caller;
use crate::error;
pub use file_system::{LakeFileSystem, RAW_EXTENSIONS, WriteObserver};
pub use footer::{Chunk, Footer, RowGroup};
pub use local::{is_local, is_on_disk, path as local_path};
pub use object::{Object, REQUEST_BLOCKS, blocks_of};
pub use table_io::{Counters, TableIo};

/// A thread that waits for I/O checks this often whether its statement was canceled.
const CANCEL_POLL: Duration = Duration::from_millis(10);

/// The objects of one lake.
pub struct Objects {
    pub stores: Arc<Stores>,
    pub cache: Arc<Cache>,
    pub runtime: Handle,
    /// Cache entries depend on the credentials, so that a database cannot read from the cache what it may not read from the store.
    pub key: Key,
    lake: Lake,
    /// Objects that exist only in memory, such as the manifests of uncommitted snapshots.
    held: RwLock<HashMap<String, Bytes>>,
    open_files: open_files::OpenFiles,
    latency_us: AtomicU64,
}

impl Objects {
    pub fn new(lake: &Lake, stores: Arc<Stores>, cache: Arc<Cache>, runtime: Handle) -> Arc<Self> {
        let key = Key::default().child(serde_json::to_vec(lake).unwrap_or_default());
        Arc::new(Self {
            stores,
            cache,
            runtime,
            key,
            lake: lake.clone(),
            held: RwLock::default(),
            open_files: Default::default(),
            latency_us: 0.into(),
        })
    }

    /// Returns the usual time of a small read from the store, or zero before the first one.
    pub fn latency_us(&self) -> u64 {
        self.latency_us.load(Relaxed)
    }

    /// The estimate falls faster than it rises, because a read also seems slow if its thread was busy or had to retry.
    fn note_latency(&self, elapsed: Duration, is_local: bool) {
        // With a bucket, the small files on the disk say nothing about the large ones.
        if is_local && !self.lake.buckets.is_empty() {
            return;
        }
        let (old, new) = (self.latency_us(), elapsed.as_micros() as u64);
        self.latency_us.store(if old == 0 { new } else { old.midpoint(new).min(old + old / 8 + 1) }, Relaxed);
    }

    /// Returns cached access to the files of a table.
    ///
    /// A new table may reuse the location and the file names of a dropped one, so entries also depend on the table's UUID.
    pub fn table(self: &Arc<Self>, metadata: &TableMetadata) -> TableIo {
        TableIo { objects: self.clone(), key: self.key.child(metadata.uuid()), counters: Arc::default() }
    }

    /// Lets raw SQL use the cache for this table, although DuckDB identifies its files only by their paths.
    pub fn register_location(self: &Arc<Self>, metadata: &TableMetadata) {
        self.cache.add_parsed(self.key.child(metadata.location().trim_end_matches('/')), self.table(metadata).key, 0);
    }

    /// Returns the registered table that contains this path.
    fn table_at(self: &Arc<Self>, url: &str) -> Option<TableIo> {
        let key = url.rmatch_indices('/').find_map(|(end, _)| self.cache.parsed::<Key>(self.key.child(&url[..end])))?;
        Some(TableIo { objects: self.clone(), key: *key, counters: Arc::default() })
    }

    /// Makes an object readable without writing it, until it is released.
    pub fn hold(&self, url: &str, bytes: Bytes) {
        self.held.write().unwrap_or_else(PoisonError::into_inner).insert(url.to_owned(), bytes);
    }

    pub fn release(&self, url: &str) -> Option<Bytes> {
        self.held.write().unwrap_or_else(PoisonError::into_inner).remove(url)
    }

    pub fn held(&self, url: &str) -> Option<Bytes> {
        self.held.read().unwrap_or_else(PoisonError::into_inner).get(url).cloned()
    }

    /// Runs I/O on the calling thread, which must not belong to the runtime, until it ends or is canceled.
    pub fn wait<T>(
        &self,
        is_canceled: &dyn Fn() -> bool,
        work: impl Future<Output = coldfront_lake::Result<T>>,
    ) -> Result<T, Failure> {
        let mut work = pin!(work);
        self.runtime.block_on(async {
            loop {
                match tokio::time::timeout(CANCEL_POLL, &mut work).await {
                    Ok(outcome) => return outcome.map_err(|cause| self.failure(&cause)),
                    Err(_) if is_canceled() => return Err(error::canceled()),
                    Err(_) => {}
                }
            }
        })
    }

    /// Waits on behalf of DuckDB.
    pub fn wait_for<T>(
        &self,
        caller: Caller<'_>,
        work: impl Future<Output = coldfront_lake::Result<T>>,
    ) -> Result<T, String> {
        self.wait(&|| caller.is_interrupted(), work).map_err(|failure| error::embed(&failure))
    }

    pub fn failure(&self, cause: &coldfront_lake::LakeError) -> Failure {
        error::from_lake(cause, &self.lake, &self.stores)
    }
}
