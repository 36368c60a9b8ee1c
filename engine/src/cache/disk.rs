//! The disk tier of the cache. Its entries have checksums and survive restarts.
//!
//! It is opened by the first access to a remote object, so a lake in a local directory uses no space for it. Entries are read
//! on the calling thread, as local data files are, and written by a thread of their own.

use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use metrics::{counter, gauge};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::Key;
use super::segments::{self, Segments};
use crate::free_space::Space;
use crate::{metrics as names, runtime};

/// Segments are the unit of eviction. Each one stays open.
const SEGMENT_MIN_BYTES: u64 = 4 << 20;
const SEGMENTS_MIN: u64 = 4;
const SEGMENTS_MAX: u64 = 256;
/// Blocks are not written to disk while this many bytes are already waiting.
const QUEUE_BYTES: u32 = 64 << 20;
/// An entry counts as this much more than its bytes while it waits, which limits the number of small ones.
const QUEUED_ENTRY_BYTES: usize = 4096;
/// Nothing waits longer than this for the queued writes.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);

enum Change {
    Add(Key, Bytes, OwnedSemaphorePermit),
    Remove(Key),
}

#[derive(Clone)]
struct Opened {
    segments: Arc<Segments>,
    usable_bytes: u64,
    changes: mpsc::Sender<Change>,
}

pub struct Disk {
    directory: PathBuf,
    opened: Shared<BoxFuture<'static, Option<Opened>>>,
    queue_space: Arc<Semaphore>,
}

impl Disk {
    pub fn new(directory: PathBuf, capacity: u64) -> Self {
        let kept_directory = directory.clone();
        let opened = async move {
            let path = directory.clone();
            // The first caller may be a quick lookup, whose thread does not belong to the runtime.
            let opened = runtime::handle().spawn_blocking(move || open(&path, capacity)).await;
            opened.unwrap_or_else(|panic| Err(panic.into())).unwrap_or_else(|error| {
                tracing::warn!(directory = %directory.display(), "could not open the disk cache, so only memory is used: {error:#}");
                counter!(names::CACHE_ERRORS).increment(1);
                None
            })
        };
        let queue_space = Arc::new(Semaphore::new(QUEUE_BYTES as usize));
        Self { directory: kept_directory, opened: opened.boxed().shared(), queue_space }
    }

    /// Returns how many bytes of the newest entries the cache is sure to have.
    pub async fn usable_bytes(&self) -> u64 {
        self.opened.clone().await.map_or(0, |opened| opened.usable_bytes)
    }

    pub async fn has(&self, key: Key) -> bool {
        self.opened.clone().await.is_some_and(|opened| opened.segments.has(key))
    }

    pub async fn get(&self, key: Key) -> Option<Bytes> {
        let entry = self.opened.clone().await?.segments.get(key);
        self.checked(key, entry)?
    }

    /// Fills `output` from an offset within an entry, and returns whether that was possible. The caller verifies the bytes.
    pub fn read_part(&self, key: Key, offset: u64, output: &mut [u8]) -> bool {
        let Some(Some(opened)) = self.opened.peek() else { return false };
        self.checked(key, opened.segments.read_part(key, offset, output)) == Some(true)
    }

    fn checked<T>(&self, key: Key, read: io::Result<T>) -> Option<T> {
        if read.is_err() {
            counter!(names::CACHE_ERRORS).increment(1);
            self.remove(key);
        }
        read.ok()
    }

    /// Queues a block for writing, unless the disk has fallen behind or is getting full.
    pub async fn add(&self, key: Key, bytes: Bytes) {
        let queued_bytes = (bytes.len() + QUEUED_ENTRY_BYTES) as u32;
        if let Some(opened) = self.opened.clone().await
            && Space::of(&self.directory).is_ample()
            && let Ok(space) = self.queue_space.clone().try_acquire_many_owned(queued_bytes)
        {
            let _ = opened.changes.send(Change::Add(key, bytes, space));
        }
    }

    pub fn remove(&self, key: Key) {
        if let Some(Some(opened)) = self.opened.peek() {
            count_failure(opened.segments.remove(key));
            // The entry may still be waiting to be written.
            let _ = opened.changes.send(Change::Remove(key));
        }
    }

    /// Discards all entries together with their bytes, which a removal only marks as unused.
    pub async fn erase(&self) -> anyhow::Result<()> {
        // Holding all the space lets the queued blocks reach the disk, and keeps new ones out.
        let _paused = timeout(QUEUE_TIMEOUT, self.queue_space.acquire_many(QUEUE_BYTES)).await??;
        if !self.directory.try_exists()? {
            let Some(Some(_)) = self.opened.peek() else { return Ok(()) };
            // Somebody has deleted the directory, but the open segments keep their bytes.
            create(&self.directory)?;
        }
        match self.opened.clone().await {
            Some(opened) => Ok(opened.segments.erase()?),
            None => Ok(segments::erase(&self.directory)?),
        }
    }

    /// Empties the cache if its disk is nearly full.
    pub async fn give_way(&self) {
        if Space::of(&self.directory).available(0) == 0 && used_bytes(&self.directory).is_ok_and(|used| used > 0) {
            match self.erase().await {
                Ok(()) => tracing::info!("emptied the disk cache, because its disk is nearly full"),
                Err(error) => tracing::warn!("could not empty the disk cache: {error:#}"),
            }
        }
    }

    /// Waits until the queue of writes is empty. It polls, because a waiter would take the space that [`Self::add`] needs.
    pub async fn flush(&self) {
        let emptied = async {
            while self.queue_space.available_permits() < QUEUE_BYTES as usize {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        let _ = timeout(QUEUE_TIMEOUT, emptied).await;
    }
}

/// Deletes the cache in a directory that is no longer used for one. No erasure would reach the rows in it.
pub fn discard(directory: &Path) -> io::Result<()> {
    if directory.exists() { segments::erase(directory) } else { Ok(()) }
}

fn create(directory: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)
}

fn open(directory: &Path, wanted: u64) -> anyhow::Result<Option<Opened>> {
    if wanted == 0 {
        return Ok(discard(directory).map(|()| None)?);
    }
    create(directory)?;
    let segment = (wanted / SEGMENTS_MAX).max(SEGMENT_MIN_BYTES);
    // The cache takes at most half of the free space, because it may share its disk with the database.
    let capacity = wanted.min((Space::of(directory).free + used_bytes(directory)?) / 2) / segment * segment;
    let segments = Arc::new(Segments::open(directory, segment, capacity)?);
    anyhow::ensure!(capacity >= SEGMENTS_MIN * segment, "there is room for only {} MiB", capacity >> 20);
    let ((changes, queue), written) = (mpsc::channel(), segments.clone());
    std::thread::Builder::new().name("disk-cache".into()).spawn(move || write(&written, queue))?;
    gauge!(names::CACHE_DISK_CAPACITY_BYTES).set(capacity as f64);
    // An eviction takes a whole segment, whose last entry may also reach beyond its nominal size.
    Ok(Some(Opened { segments, usable_bytes: capacity - 2 * segment, changes }))
}

fn used_bytes(directory: &Path) -> io::Result<u64> {
    segments::files(directory)?.iter().map(|path| Ok(path.metadata()?.blocks() * 512)).sum()
}

fn write(segments: &Segments, queue: mpsc::Receiver<Change>) {
    for change in queue {
        count_failure(match change {
            Change::Add(key, bytes, _space) => segments.add(key, &bytes),
            Change::Remove(key) => segments.remove(key),
        });
    }
}

fn count_failure(outcome: io::Result<()>) {
    if outcome.is_err() {
        counter!(names::CACHE_ERRORS).increment(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_erasure_reaches_the_entries_of_a_deleted_directory() {
        let parent = tempfile::tempdir().unwrap();
        let (directory, key) = (parent.path().join("cache"), Key::default().block(1));
        runtime::handle().block_on(async {
            let disk = Disk::new(directory.clone(), SEGMENTS_MIN * SEGMENT_MIN_BYTES);
            disk.erase().await.unwrap();
            assert!(!directory.exists());
            disk.opened.clone().await.unwrap().segments.add(key, b"rows").unwrap();
            std::fs::remove_dir_all(&directory).unwrap();
            assert!(disk.get(key).await.is_some());
            disk.erase().await.unwrap();
            assert_eq!(disk.get(key).await, None);
        });
    }
}
