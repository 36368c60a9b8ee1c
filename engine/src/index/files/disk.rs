//! Files of compressed blocks. A block's checksum includes the name of its file and its offset, so no other bytes can pass
//! for it.

use std::fs::{self, DirBuilder, File, Metadata, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::SystemTime;

use bytes::Bytes;
use foyer::{Cache, CacheBuilder};
use metrics::gauge;
use rustix::io::Errno;
use twox_hash::XxHash64;

use super::block::Block;
use super::planes;
use crate::index::base::{Error, Result};
use crate::metrics as names;

/// The version of the format enters the checksums, so a file of another version is never read as one of this.
const FORMAT_VERSION: u64 = 2;
/// The names of the files end with this, apart from their extensions.
const VERSION_SUFFIX: &str = "-v2";
/// A flag in the size with which a stored block begins.
const HAS_PLANES: u32 = 1 << 31;
pub const TEMPORARY: &str = "tmp";
const OPEN_FILES_MAX: usize = 512;
const BUFFER_BYTES: usize = 256 << 10;
/// A smaller file is rebuilt faster than it is synced, and its checksums reveal a loss of power.
const SYNC_MIN_BYTES: u64 = 2 << 20;
/// A large file is synced in steps of this size. Every commit of PostgreSQL on the same disk waits for a running sync, which
/// would take hundreds of milliseconds for a whole run.
const SYNC_STEP_BYTES: u64 = 4 << 20;
/// The approximate memory that a cached block needs in addition to its bytes.
const ENTRY_BYTES: usize = 192;

/// The offset and the length of a block.
pub type Extent = (u64, u64);
/// Adds this many bytes to [`Disk::used`], or fails if they do not fit.
pub type Reserve<'a> = &'a dyn Fn(u64) -> Result<()>;

pub fn has_current_format(path: &Path) -> bool {
    path.file_stem().is_some_and(|name| name.as_encoded_bytes().ends_with(VERSION_SUFFIX.as_bytes()))
}

pub struct Disk {
    pub directory: PathBuf,
    used: AtomicU64,
    blocks: Cache<(u64, u64), Bytes>,
    descriptors: Cache<u64, Arc<File>>,
}

impl Disk {
    pub fn new(directory: PathBuf, memory_bytes: usize) -> Arc<Self> {
        let blocks = CacheBuilder::new(memory_bytes).with_weighter(|_, block: &Bytes| ENTRY_BYTES + block.len());
        let descriptors = CacheBuilder::new(OPEN_FILES_MAX).build();
        Arc::new(Self { directory, used: AtomicU64::new(0), blocks: blocks.build(), descriptors })
    }

    /// Returns the size of all files, including unfinished ones.
    pub fn used(&self) -> u64 {
        self.used.load(SeqCst)
    }

    pub fn forget_blocks(&self) {
        self.blocks.evict_all();
    }

    pub fn add(&self, bytes: u64) {
        self.used.fetch_add(bytes, SeqCst);
        gauge!(names::INDEX_BYTES).increment(bytes as f64);
    }
}

/// Dropping it removes the file, unless it is kept.
pub struct DiskFile {
    disk: Arc<Disk>,
    pub path: PathBuf,
    pub identity: u64,
    pub bytes: u64,
    pub is_kept: AtomicBool,
    pub is_damaged: AtomicBool,
    /// The file was not synced and predates the machine's start, so its damage says nothing about the disk.
    pub may_be_torn: AtomicBool,
    is_removed: AtomicBool,
}

impl DiskFile {
    pub fn new(disk: &Arc<Disk>, path: PathBuf, bytes: u64) -> Self {
        disk.add(bytes);
        let name = path.file_stem().unwrap_or_default().as_encoded_bytes();
        let identity = XxHash64::oneshot(FORMAT_VERSION, name);
        let (is_kept, is_damaged, may_be_torn, is_removed) = Default::default();
        Self { disk: disk.clone(), path, identity, bytes, is_kept, is_damaged, may_be_torn, is_removed }
    }

    /// Takes over a file that an earlier engine wrote.
    pub fn found(disk: &Arc<Disk>, path: PathBuf, metadata: &Metadata, boot_time: Option<SystemTime>) -> Self {
        // The time of modification is only the second choice, because it also records the use of an index.
        let written = metadata.created().or_else(|_| metadata.modified()).ok();
        let predates_boot = written.zip(boot_time).is_some_and(|(written, boot_time)| written < boot_time);
        let file = Self::new(disk, path, metadata.len());
        file.may_be_torn.store(predates_boot && metadata.len() < SYNC_MIN_BYTES, SeqCst);
        file
    }

    /// Frees the space at once. Whoever still reads the file gets [`Error::Lost`].
    pub fn remove(&self) {
        if !self.is_removed.swap(true, SeqCst) {
            let opened = OpenOptions::new().write(true).open(&self.path);
            // A backend may still have the filter open. A file that remains is found again at the next start.
            let _ = fs::remove_file(&self.path).and_then(|()| opened?.set_len(0));
            self.close();
            self.disk.used.fetch_sub(self.bytes, SeqCst);
            gauge!(names::INDEX_BYTES).decrement(self.bytes as f64);
        }
    }

    pub fn close(&self) {
        self.disk.descriptors.remove(&self.identity);
    }

    pub fn damaged(&self) -> Error {
        self.is_damaged.store(true, SeqCst);
        Error::Lost
    }

    /// Reports a file whose checksums match but whose entries are wrong, which no power failure explains.
    pub fn wrong(&self) -> Error {
        self.may_be_torn.store(false, SeqCst);
        self.damaged()
    }

    pub fn check_size(&self) -> Result<()> {
        let is_whole = fs::metadata(&self.path).is_ok_and(|found| found.len() == self.bytes);
        if is_whole { Ok(()) } else { Err(self.damaged()) }
    }

    fn descriptor(&self) -> io::Result<Arc<File>> {
        if let Some(entry) = self.disk.descriptors.get(&self.identity) {
            return Ok(entry.value().clone());
        }
        let file = Arc::new(File::open(&self.path)?);
        self.disk.descriptors.insert(self.identity, file.clone());
        if self.is_removed.load(SeqCst) {
            self.close();
        }
        Ok(file)
    }

    pub fn read_unverified(&self, (offset, length): Extent) -> Result<Vec<u8>> {
        let mut bytes = vec![0; length as usize];
        match self.descriptor().and_then(|file| file.read_exact_at(&mut bytes, offset)) {
            Ok(()) => Ok(bytes),
            Err(cause) if matches!(Errno::from_io_error(&cause), Some(Errno::MFILE | Errno::NFILE)) => Err(Error::Lost),
            Err(_) => Err(self.damaged()),
        }
    }

    fn checksum(&self, offset: u64, bytes: &[u8]) -> [u8; 8] {
        XxHash64::oneshot(self.identity.wrapping_add(offset), bytes).to_le_bytes()
    }

    pub fn read(&self, extent: Extent) -> Result<Bytes> {
        let stored = self.read_unverified(extent)?;
        let verified = stored.split_last_chunk().filter(|(bytes, sum)| **sum == self.checksum(extent.0, bytes));
        let block = verified.and_then(|(bytes, _)| {
            let (head, compressed) = bytes.split_first_chunk().map(|(head, rest)| (u32::from_le_bytes(*head), rest))?;
            let bytes = lz4_flex::block::decompress(compressed, (head & !HAS_PLANES) as usize).ok()?;
            if head & HAS_PLANES == 0 { Some(bytes) } else { planes::join(&bytes) }
        });
        block.map(Bytes::from).ok_or_else(|| self.damaged())
    }

    pub fn read_cached(&self, extent: Extent) -> Result<Bytes> {
        let key = (self.identity, extent.0);
        match self.disk.blocks.get(&key) {
            Some(entry) => Ok(entry.value().clone()),
            None => self.read(extent).inspect(|block| drop(self.disk.blocks.insert(key, block.clone()))),
        }
    }

    pub fn trailer(&self) -> Result<Bytes> {
        let end = self.bytes.saturating_sub(8);
        let length = u64::from_le_bytes(self.read_unverified((end, 8))?.try_into().unwrap_or_default());
        self.read((end.checked_sub(length).ok_or_else(|| self.damaged())?, length))
    }
}

impl Drop for DiskFile {
    fn drop(&mut self) {
        if !self.is_kept.load(SeqCst) {
            self.remove();
        }
    }
}

/// Where new files go.
#[derive(Clone, Copy)]
pub struct Destination<'a> {
    pub disk: &'a Arc<Disk>,
    /// The names of the files begin with this.
    pub prefix: &'a str,
    pub reserve: Reserve<'a>,
}

pub struct FileWriter<'a> {
    pub file: DiskFile,
    output: File,
    buffer: Vec<u8>,
    reserve: Reserve<'a>,
}

impl<'a> FileWriter<'a> {
    pub fn create(Destination { disk, prefix, reserve }: Destination<'a>) -> Result<Self> {
        DirBuilder::new().recursive(true).mode(0o700).create(&disk.directory)?;
        let path =
            disk.directory.join(format!("{prefix}-{}{VERSION_SUFFIX}.{TEMPORARY}", uuid::Uuid::new_v4().simple()));
        let output = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path)?;
        Ok(Self { file: DiskFile::new(disk, path, 0), output, buffer: Vec::new(), reserve })
    }

    pub fn offset(&self) -> u64 {
        self.file.bytes + self.buffer.len() as u64
    }

    pub fn write_unverified(&mut self, bytes: &[u8]) -> Result<Extent> {
        let extent = (self.offset(), bytes.len() as u64);
        self.buffer.extend_from_slice(bytes);
        if self.buffer.len() >= BUFFER_BYTES {
            self.flush()?;
        }
        Ok(extent)
    }

    pub fn write(&mut self, block: &Block) -> Result<Extent> {
        match planes::split(block) {
            Some(planes) => self.write_compressed(&planes, HAS_PLANES),
            None => self.write_compressed(&block.0, 0),
        }
    }

    fn write_compressed(&mut self, bytes: &[u8], flags: u32) -> Result<Extent> {
        let mut stored = lz4_flex::block::compress_prepend_size(bytes);
        stored[..4].copy_from_slice(&(bytes.len() as u32 | flags).to_le_bytes());
        stored.extend(self.file.checksum(self.offset(), &stored));
        self.write_unverified(&stored)
    }

    pub fn write_trailer(&mut self, block: &[u8]) -> Result<()> {
        let (_, length) = self.write_compressed(block, 0)?;
        self.write_unverified(&length.to_le_bytes()).map(drop)
    }

    fn flush(&mut self) -> Result<()> {
        (self.reserve)(self.buffer.len() as u64)?;
        let steps_before = self.file.bytes / SYNC_STEP_BYTES;
        self.file.bytes += self.buffer.len() as u64;
        self.output.write_all(&self.buffer)?;
        self.buffer.clear();
        if self.file.bytes / SYNC_STEP_BYTES > steps_before {
            self.output.sync_data()?;
        }
        Ok(())
    }

    pub fn finish(mut self, extension: &str) -> Result<DiskFile> {
        self.flush()?;
        if extension != TEMPORARY && self.file.bytes >= SYNC_MIN_BYTES {
            self.output.sync_data()?;
        }
        let path = self.file.path.with_extension(extension);
        fs::rename(&self.file.path, &path)?;
        self.file.path = path;
        Ok(self.file)
    }
}
