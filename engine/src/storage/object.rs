//! Reads one immutable file through the cache, in aligned blocks.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Instant;

use bytes::Bytes;
use coldfront_core::checksum::{self, Damage};
use coldfront_lake::parquet::checksum::{BLOCK_BYTES, Checksums};
use coldfront_lake::store::object_url;
use coldfront_lake::{LakeError, Result};
use futures::future::{join_all, try_join_all};
use metrics::counter;
use roaring::RoaringTreemap;

use super::{TableIo, local};
use crate::cache::{Block, Cache, Key};
use crate::{findings, metrics as names};

/// One request reads at most this many blocks. Several requests together are faster than a large one.
pub const REQUEST_BLOCKS: u64 = 16;

/// Returns the indexes of the blocks that contain a range of bytes.
pub fn blocks_of(range: &Range<u64>) -> Range<u64> {
    range.start / BLOCK_BYTES..range.end.div_ceil(BLOCK_BYTES)
}

/// A file of a table, as one statement uses it.
pub struct Object {
    pub url: Arc<str>,
    pub key: Key,
    pub(super) io: TableIo,
    /// The blocks that have been counted as a hit or a miss.
    counted: Mutex<RoaringTreemap>,
    /// Resolving a path takes longer than reading a page, so a statement does it once for each file.
    is_confined: AtomicBool,
    /// This only decides how the file is read and cached, so it need not notice that the file has moved.
    is_local: OnceLock<bool>,
}

impl Object {
    pub(super) fn new(io: TableIo, url: Arc<str>) -> Self {
        Self {
            key: io.key.child(&*url),
            url,
            io,
            counted: Mutex::default(),
            is_confined: false.into(),
            is_local: OnceLock::new(),
        }
    }

    pub fn is_local(&self) -> bool {
        *self.is_local.get_or_init(|| local::is_on_disk(&self.io.objects.lake, &self.url))
    }

    pub(super) fn cache(&self) -> &Cache {
        &self.io.objects.cache
    }

    /// Passes a range of bytes to `output`, after verifying them if the file has checksums.
    pub async fn read(
        &self,
        range: Range<u64>,
        checksums: Option<&Checksums>,
        mut output: impl FnMut(&[u8]),
    ) -> Result<()> {
        self.read_slices(range, checksums, |slice| output(&slice)).await
    }

    /// Returns a range without waiting, if it lies in one block that is in memory and has been verified.
    pub fn read_at_once(&self, range: Range<u64>) -> Option<Bytes> {
        let (block, start) = (self.verified_block(range.start / BLOCK_BYTES)?, range.start % BLOCK_BYTES);
        block.get(start as usize..(start + range.end - range.start) as usize).map(|part| block.slice_ref(part))
    }

    /// Like [`Self::read_bytes`], for a caller that soon drops the result, which may keep its whole block in memory.
    pub async fn read_shared(&self, range: Range<u64>, checksums: Option<&Checksums>) -> Result<Bytes> {
        let mut slices = Vec::new();
        self.read_slices(range, checksums, |slice| slices.push(slice)).await?;
        Ok(if slices.len() == 1 { slices.remove(0) } else { slices.concat().into() })
    }

    async fn read_slices(
        &self,
        range: Range<u64>,
        checksums: Option<&Checksums>,
        mut output: impl FnMut(Bytes),
    ) -> Result<()> {
        for (index, mut block) in blocks_of(&range).zip(self.blocks(blocks_of(&range)).await?) {
            // Blocks are cached before they are verified, so the file may have been repaired since.
            if !self.is_local() && checksums.is_some_and(|sums| self.verify(sums, index, &block).is_err()) {
                self.cache().remove(self.key.block(index));
                let bytes = self.request(Some(index * BLOCK_BYTES..(index + 1) * BLOCK_BYTES)).await?;
                block = self.add_blocks(index..index + 1, &bytes).await.remove(0);
            }
            let start = index * BLOCK_BYTES;
            let part = range.start.saturating_sub(start) as usize..(range.end - start).min(BLOCK_BYTES) as usize;
            let verified = checksums.map_or(Ok(()), |sums| self.verify(sums, index, &block));
            let verified = verified.map_err(|damage| self.noted(damage));
            let bytes = verified.and_then(|()| {
                block.bytes.get(part).map(|part| block.bytes.slice_ref(part)).ok_or_else(|| self.truncated())
            });
            output(bytes.inspect_err(|_| self.cache().remove(self.key.block(index)))?);
        }
        Ok(())
    }

    fn verify(&self, checksums: &Checksums, index: u64, block: &Block) -> std::result::Result<(), Damage> {
        if !block.is_verified.load(Relaxed) {
            checksums.verify(&self.url, index, &block.bytes)?;
            block.is_verified.store(true, Relaxed);
        }
        Ok(())
    }

    pub async fn read_bytes(&self, range: Range<u64>, checksums: Option<&Checksums>) -> Result<Bytes> {
        // A damaged file may claim any length.
        let mut bytes = Vec::with_capacity(range.end.saturating_sub(range.start).min(4 * BLOCK_BYTES) as usize);
        self.read(range, checksums, |piece| bytes.extend_from_slice(piece)).await?;
        Ok(bytes.into())
    }

    /// Reads a file whose size is not known. The cache marks its end with a short block, which may be empty.
    pub async fn read_all(&self) -> Result<Bytes> {
        let _loading = self.cache().load_lock(self.key.block(0)).lock_owned().await;
        let mut bytes = Vec::new();
        for index in 0.. {
            let Some(block) = self.cached(index).await else { break };
            bytes.extend_from_slice(&block.bytes);
            if (block.bytes.len() as u64) < BLOCK_BYTES {
                return Ok(bytes.into());
            }
        }
        let bytes = self.request(None).await?;
        // The caller decides what damage means. In the cache, it would outlast the repair of the file.
        if checksum::verify(&self.url, &bytes).map_err(|damage| self.noted(damage)).is_ok() {
            self.add_blocks(0..bytes.len() as u64 / BLOCK_BYTES + 1, &bytes).await;
        }
        Ok(bytes)
    }

    /// Notes damage where it is found, because some readers do without the file instead of failing.
    fn noted(&self, damage: Damage) -> LakeError {
        findings::suspect(&object_url::resolve(&self.io.objects.lake, &self.url));
        damage.into()
    }

    /// Loads blocks into memory, except those that another reader is loading already.
    pub async fn prefetch(&self, indexes: Range<u64>) -> Result<()> {
        let lock = |index| Some((index, self.cache().load_lock(self.key.block(index)).try_lock_owned().ok()?));
        let (missing, _locks): (Vec<_>, Vec<_>) =
            indexes.filter(|index| self.in_memory(*index).is_none()).filter_map(lock).unzip();
        self.load(&missing).await.map(drop)
    }

    /// Gives the disk tier those blocks of a remote file that only memory has, such as from before it was offloaded.
    pub async fn keep_on_disk(&self, indexes: Range<u64>) {
        for index in indexes.filter(|_| !self.is_local()) {
            let (key, disk) = (self.key.block(index), &self.cache().disk);
            if let Some(block) = self.cache().block(key)
                && !disk.has(key).await
            {
                disk.add(key, block.bytes.clone()).await;
            }
        }
    }

    pub fn is_in_memory(&self, mut indexes: Range<u64>) -> bool {
        indexes.all(|index| self.in_memory(index).is_some())
    }

    /// Whether some blocks can be read without a request. Those on disk are loaded into memory.
    pub(super) async fn is_cached(&self, indexes: Range<u64>) -> bool {
        for index in indexes {
            if self.cached(index).await.is_none() {
                return false;
            }
        }
        true
    }

    /// Returns the key of a remote file's footer, if that was read without its block.
    pub(super) fn tail_key(&self) -> Key {
        self.key.child("tail")
    }

    /// Returns the key under which an index caches where the file's pages are.
    pub fn structure_key(&self) -> Key {
        self.key.child("pages")
    }

    /// Removes a damaged file from the cache, so that it is read again after it has been restored.
    pub fn evict(&self, size: u64) {
        self.cache().remove(self.key);
        self.cache().remove(self.structure_key());
        self.cache().remove(self.tail_key());
        self.io.objects.open_files.close(self.key);
        (0..=size / BLOCK_BYTES).for_each(|index| self.cache().remove(self.key.block(index)));
    }

    pub(super) fn truncated(&self) -> LakeError {
        LakeError::Damaged { url: self.url.to_string(), cause: "it is shorter than the table's metadata says".into() }
    }

    async fn blocks(&self, indexes: Range<u64>) -> Result<Vec<Arc<Block>>> {
        if let Some(blocks) = indexes.clone().map(|index| self.in_memory(index)).collect() {
            return Ok(blocks);
        }
        // Every reader that waits takes its locks in ascending order, which prevents deadlocks.
        let mut locks = Vec::new();
        for index in indexes.clone().filter(|_| !self.is_local()) {
            locks.push(self.cache().load_lock(self.key.block(index)).lock_owned().await);
        }
        self.load(&indexes.collect::<Vec<_>>()).await
    }

    /// Takes each block from the nearest place that has it. Adjacent blocks share a request.
    async fn load(&self, indexes: &[u64]) -> Result<Vec<Arc<Block>>> {
        let cached = join_all(indexes.iter().map(|index| self.cached(*index))).await;
        let mut runs: Vec<Range<u64>> = Vec::new();
        // A local block is read directly into its own buffer.
        let longest = if self.is_local() { 1 } else { REQUEST_BLOCKS };
        for (index, block) in indexes.iter().zip(&cached) {
            match runs.last_mut() {
                _ if block.is_some() => {}
                Some(run) if run.end == *index && run.end - run.start < longest => run.end += 1,
                _ => runs.push(*index..index + 1),
            }
        }
        let fetch = |run: Range<u64>| async move {
            let bytes = self.request(Some(run.start * BLOCK_BYTES..run.end * BLOCK_BYTES)).await?;
            Ok::<_, LakeError>(self.add_blocks(run, &bytes).await)
        };
        let mut fetched = try_join_all(runs.into_iter().map(fetch)).await?.into_iter().flatten();
        Ok(cached.into_iter().filter_map(|block| block.or_else(|| fetched.next())).collect())
    }

    pub(super) fn verified_block(&self, index: u64) -> Option<Bytes> {
        self.in_memory(index).filter(|block| block.is_verified.load(Relaxed)).map(|block| block.bytes.clone())
    }

    fn in_memory(&self, index: u64) -> Option<Arc<Block>> {
        self.cache().block(self.key.block(index)).inspect(|_| self.count_hit(index, "memory"))
    }

    async fn cached(&self, index: u64) -> Option<Arc<Block>> {
        let found = self.in_memory(index);
        if found.is_some() || self.is_local() {
            return found;
        }
        let bytes = self.cache().disk.get(self.key.block(index)).await?;
        self.count_hit(index, "disk");
        Some(self.cache().add_block(self.key.block(index), bytes))
    }

    fn count_hit(&self, index: u64, tier: &'static str) {
        if self.counted.lock().unwrap_or_else(PoisonError::into_inner).insert(index) {
            self.count_part_hits(tier, 1);
        }
    }

    /// Counts hits on blocks, or on pages that are cached apart from their blocks.
    pub fn count_part_hits(&self, tier: &'static str, hits: u64) {
        self.io.counters.cache_hits.fetch_add(hits, Relaxed);
        counter!(names::CACHE_HITS, "tier" => tier).increment(hits);
    }

    /// Returns the location of the file, once it is known to be within the warehouse.
    fn confined_url(&self) -> Result<String> {
        let url = object_url::resolve(&self.io.objects.lake, &self.url);
        if !self.is_confined.load(Relaxed) {
            local::confine(&self.io.objects.lake, &url)?;
            self.is_confined.store(true, Relaxed);
        }
        Ok(url.to_string())
    }

    pub(super) async fn request(&self, range: Option<Range<u64>>) -> Result<Bytes> {
        let (url, stores) = (self.confined_url()?, &self.io.objects.stores);
        self.measured(async {
            if let Some(path) = local::path(&url).filter(|_| self.is_local()) {
                match local::read(&url, path, range.clone().unwrap_or(0..u64::MAX)) {
                    // The file may have been offloaded just now.
                    Err(error) if error.is_missing() => {}
                    read => return read,
                }
            }
            match range {
                Some(range) => stores.get_range(&url, range).await,
                None => stores.get(&url).await,
            }
        })
        .await
    }

    /// Like [`Self::request`], but a local file stays open for the next one.
    pub(super) async fn request_part(&self, range: Range<u64>) -> Result<Bytes> {
        let objects = &self.io.objects;
        let file = match objects.open_files.get(self.key) {
            Some(file) => file,
            None => {
                let url = self.confined_url()?;
                let file = match local::path(&url).filter(|_| self.is_local()).map(|path| local::open(&url, path)) {
                    Some(Ok(file)) => Arc::new(file),
                    _ => return self.request(Some(range)).await,
                };
                objects.open_files.keep(self.key, &file, &objects.runtime);
                file
            }
        };
        self.measured(async { local::read_at(&self.url, &file, range) }).await
    }

    async fn measured(&self, request: impl Future<Output = Result<Bytes>>) -> Result<Bytes> {
        self.io.counters.requests.fetch_add(1, Relaxed);
        counter!(names::STORE_READS).increment(1);
        let began = Instant::now();
        let bytes = request.await?;
        if bytes.len() as u64 <= 2 * BLOCK_BYTES {
            self.io.objects.note_latency(began.elapsed(), self.is_local());
        }
        counter!(names::STORE_READ_BYTES).increment(bytes.len() as u64);
        counter!(names::CACHE_MISSES).increment((bytes.len() as u64).div_ceil(BLOCK_BYTES));
        Ok(bytes)
    }

    /// Adds consecutive blocks to the cache. The disk tier takes only those of remote files.
    pub(super) async fn add_blocks(&self, indexes: Range<u64>, bytes: &Bytes) -> Vec<Arc<Block>> {
        self.counted.lock().unwrap_or_else(PoisonError::into_inner).insert_range(indexes.clone());
        let mut pieces = bytes.chunks(BLOCK_BYTES as usize);
        let mut blocks = Vec::new();
        for index in indexes {
            let piece = pieces.next().unwrap_or_default();
            // A slice would keep the whole buffer of the response alive.
            let is_own_buffer = self.is_local() && piece.len() == bytes.len();
            let piece = if is_own_buffer { bytes.clone() } else { Bytes::copy_from_slice(piece) };
            if !self.is_local() {
                self.cache().disk.add(self.key.block(index), piece.clone()).await;
            }
            blocks.push(self.cache().add_block(self.key.block(index), piece));
        }
        blocks
    }
}
