//! The cache of the lake's files, shared by all instances: blocks in memory and on disk, and unpacked pages, decoded
//! columns and parsed metadata in memory.
//!
//! What a key names never changes, so entries need no validation. A cache that is full, damaged or unavailable costs
//! time and never causes an error.

mod columns;
mod disk;
mod segments;

use std::any::Any;
use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use foyer::CacheBuilder;
use metrics::gauge;
use ring::digest;
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::metrics as names;
pub use columns::{Admission, Cached, ColumnSettings, Columns};
pub use disk::{Disk, discard};

const HELD_MIN_BYTES: u64 = 32 << 20;

/// The approximate memory that an entry needs in addition to its value.
const ENTRY_BYTES: usize = 256;
/// The memory is divided between blocks and metadata in this many steps.
const SHARES: usize = 16;
/// A table's claim for its manifests lasts this long after its last use.
const CLAIM_TIME: Duration = Duration::from_secs(600);

/// Identifies a cache entry. It is a digest, so the disk tier reveals neither names nor credentials.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Key(u128);

impl Key {
    /// Derives the key of something that has this name within `self`.
    pub fn child(self, name: impl AsRef<[u8]>) -> Self {
        let mut context = digest::Context::new(&digest::SHA256);
        context.update(&self.0.to_le_bytes());
        context.update(name.as_ref());
        Self(u128::from_le_bytes(context.finish().as_ref().first_chunk().copied().unwrap_or_default()))
    }

    /// Derives the key of something that depends on `other` too. The order of several such keys does not matter.
    pub fn plus(self, other: Self) -> Self {
        Self(self.0.wrapping_add(other.0))
    }

    /// Derives the key of a file's block.
    pub fn block(self, index: u64) -> Self {
        Self(self.0.wrapping_add(u128::from(index) + 1))
    }
}

/// An aligned part of a file.
pub struct Block {
    pub bytes: Bytes,
    /// The block has matched its checksum since it was loaded into memory.
    pub is_verified: AtomicBool,
}

#[derive(Debug, Clone)]
pub struct CacheSettings {
    pub memory_mb: u64,
    pub directory: PathBuf,
    /// Zero disables the disk tier.
    pub disk_mb: u64,
    pub columns: ColumnSettings,
}

type Parsed = (Arc<dyn Any + Send + Sync>, usize);

/// Blocks and unpacked pages share their memory, so that it goes to whichever the workload uses.
enum Data {
    Block(Arc<Block>),
    Unpacked(Parsed),
}

impl Data {
    fn bytes(&self) -> usize {
        match self {
            Self::Block(block) => block.bytes.len(),
            Self::Unpacked((_, bytes)) => *bytes,
        }
    }
}

pub struct Cache {
    blocks: foyer::Cache<Key, Data>,
    /// Metadata has its own share of the memory, so that a large scan does not evict it.
    parsed: foyer::Cache<Key, Parsed>,
    memory_bytes: usize,
    /// The present capacity of `parsed`. The library reports only the initial one.
    parsed_bytes: AtomicUsize,
    /// The memory that the manifests of each large table need, and when it was last used.
    claims: Mutex<HashMap<Key, (usize, Instant)>>,
    pub disk: Disk,
    pub columns: Arc<Columns>,
    /// Has a permit for each kB that may be decoded for `columns` at a time.
    decoding: Semaphore,
    loading: Mutex<HashMap<Key, Weak<tokio::sync::Mutex<()>>>>,
}

impl Cache {
    pub fn new(settings: &CacheSettings) -> Self {
        let quarter = (settings.memory_mb << 20) as usize / 4;
        let blocks = CacheBuilder::new(3 * quarter).with_shards(4);
        let parsed = CacheBuilder::new(quarter).with_shards(1);
        Self {
            blocks: blocks.with_weighter(|_, data: &Data| ENTRY_BYTES + data.bytes()).build(),
            parsed: parsed.with_weighter(|_, (_, bytes): &Parsed| ENTRY_BYTES + bytes).build(),
            memory_bytes: 4 * quarter,
            parsed_bytes: quarter.into(),
            claims: Mutex::default(),
            disk: Disk::new(settings.directory.clone(), settings.disk_mb << 20),
            columns: Arc::new(Columns::new(settings.columns)),
            decoding: Semaphore::new((4 * quarter).max(HELD_MIN_BYTES as usize) >> 10),
            loading: Mutex::default(),
        }
    }

    /// Lets the manifests of a table that is in use take memory from the blocks, which keep at least a quarter. If the
    /// manifests did not fit, a scan of all files would evict each of them just before its next use.
    pub fn claim_for_manifests(&self, table: Key, bytes: usize) {
        let (share, quarter) = ((self.memory_bytes / SHARES).max(1), self.memory_bytes / 4);
        let mut claims = self.claims.lock().unwrap_or_else(PoisonError::into_inner);
        if bytes >= share / SHARES {
            claims.insert(table, (bytes, Instant::now()));
        }
        claims.retain(|_, (_, used)| used.elapsed() < CLAIM_TIME);
        let claimed: usize = claims.values().map(|(bytes, _)| bytes).sum();
        let capacity = quarter + (claimed / share * share).min(2 * quarter);
        if self.parsed_bytes.swap(capacity, Relaxed) != capacity {
            // A cache that keeps its former size still works.
            let _ = self.blocks.resize(self.memory_bytes - capacity).and_then(|()| self.parsed.resize(capacity));
        }
    }

    /// Returns how much of a row group a reader may hold at once. Like the cache, this follows the engine's memory limit.
    pub fn held_bytes(&self) -> u64 {
        (self.memory_bytes as u64).max(HELD_MIN_BYTES)
    }

    /// Waits until a chunk of this size may be decoded. DuckDB does not count that memory, so all threads together get what one
    /// reader may hold.
    pub async fn decoding_permit(&self, bytes: u64) -> Option<SemaphorePermit<'_>> {
        self.decoding.acquire_many((bytes.min(self.held_bytes()) >> 10) as u32).await.ok()
    }

    /// Returns how many bytes of blocks fit in memory.
    pub fn block_capacity(&self) -> u64 {
        (self.memory_bytes - self.parsed_bytes.load(Relaxed)) as u64
    }

    /// Looks a block up in memory.
    pub fn block(&self, key: Key) -> Option<Arc<Block>> {
        match self.blocks.get(&key)?.value() {
            Data::Block(block) => Some(block.clone()),
            Data::Unpacked(_) => None,
        }
    }

    /// Looks up a Parquet page or dictionary that a lookup has unpacked.
    pub fn unpacked<T: Any + Send + Sync>(&self, key: Key) -> Option<Arc<T>> {
        match self.blocks.get(&key)?.value() {
            Data::Unpacked((value, _)) => value.clone().downcast().ok(),
            Data::Block(_) => None,
        }
    }

    /// Unlike [`Self::unpacked`], this does not protect the entry from eviction.
    pub fn has_unpacked(&self, key: Key) -> bool {
        self.blocks.contains(&key)
    }

    /// A page with a huge value is not kept, because it would evict too much.
    pub fn add_unpacked<T: Any + Send + Sync>(&self, key: Key, value: Arc<T>, bytes: usize) {
        if bytes <= self.memory_bytes / SHARES {
            self.blocks.insert(key, Data::Unpacked((value, bytes)));
            self.report_usage();
        }
    }

    /// Adds a block to memory.
    pub fn add_block(&self, key: Key, bytes: Bytes) -> Arc<Block> {
        let block = Arc::new(Block { bytes, is_verified: AtomicBool::new(false) });
        self.blocks.insert(key, Data::Block(block.clone()));
        self.report_usage();
        block
    }

    /// Removes an entry from all tiers.
    pub fn remove(&self, key: Key) {
        self.blocks.remove(&key);
        self.parsed.remove(&key);
        self.disk.remove(key);
    }

    /// Empties all tiers. The keys are digests, so the entries of a single table cannot be found.
    pub async fn erase(&self) -> anyhow::Result<()> {
        let erased = self.disk.erase().await;
        // `clear` would leave the space of the entries counted as used.
        self.blocks.evict_all();
        self.parsed.evict_all();
        self.columns.erase();
        self.report_usage();
        erased
    }

    pub fn parsed<T: Any + Send + Sync>(&self, key: Key) -> Option<Arc<T>> {
        self.parsed.get(&key)?.value().0.clone().downcast().ok()
    }

    pub fn add_parsed<T: Any + Send + Sync>(&self, key: Key, value: T, bytes: usize) -> Arc<T> {
        let value = Arc::new(value);
        if bytes < self.parsed_bytes.load(Relaxed) {
            self.parsed.insert(key, (value.clone(), bytes));
            self.report_usage();
        }
        value
    }

    /// Returns a parsed value. If it is missing, one caller runs `load`, which returns the value and its size in memory.
    pub async fn get_or_parse<T: Any + Send + Sync, E>(
        &self,
        key: Key,
        load: impl Future<Output = Result<(T, usize), E>>,
    ) -> Result<Arc<T>, E> {
        if let Some(value) = self.parsed(key) {
            return Ok(value);
        }
        let _loading = self.load_lock(key).lock_owned().await;
        match self.parsed(key) {
            Some(value) => Ok(value),
            None => load.await.map(|(value, bytes)| self.add_parsed(key, value, bytes)),
        }
    }

    /// Returns the lock that is held while an entry is being loaded, so that concurrent readers share one request.
    pub fn load_lock(&self, key: Key) -> Arc<tokio::sync::Mutex<()>> {
        let mut locks = self.loading.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(lock) = locks.get(&key).and_then(Weak::upgrade) {
            return lock;
        }
        if locks.len() == locks.capacity() {
            locks.retain(|_, lock| lock.strong_count() > 0);
        }
        let lock = Arc::default();
        locks.insert(key, Arc::downgrade(&lock));
        lock
    }

    fn report_usage(&self) {
        gauge!(names::CACHE_MEMORY_BYTES).set((self.blocks.usage() + self.parsed.usage()) as f64);
    }
}
