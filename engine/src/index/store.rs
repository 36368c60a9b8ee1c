//! The directory of all indexes: finds its files after a restart, and keeps them within the disk limit.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::{fs, io};

use coldfront_core::machine;
use metrics::{Counter, counter};
use tokio::sync::Semaphore;

use super::base::{Error, Id, MINUTE_MS, Result, id_of, lock, now_ms, unix_ms};
use super::files::disk::{self, Disk, DiskFile, TEMPORARY};
use super::files::run::{FILTER, PART, RUN, Run};
use super::jobs::Jobs;
use super::registry::{Index, Obstacle, Table, note_damage, note_torn};
use crate::free_space::Space;
use crate::metrics as names;

/// The setting has its default, or no request has reported it yet.
pub(super) const DEFAULT: u64 = u64::MAX;
const UNKNOWN: u64 = u64::MAX - 1;
/// Whatever the setting is, half of the available space stays free, up to this size.
const SPARE_BYTES: u64 = 2 << 30;
/// The bounds of the pages that one lookup reads at a time.
const REQUEST_PAGE_KB_MIN: u64 = 4 << 10;
const REQUEST_PAGE_KB_MAX: u64 = 64 << 10;
/// What was used within this time is not evicted by something that it might evict in turn.
pub const RECENT_MS: u64 = 10 * MINUTE_MS;

/// Returns the directory for indexes within a configured cache directory, which a standby on the same host may share.
pub fn directory_in_cache(cache: &Path, state: &Path) -> PathBuf {
    let state = state.canonicalize().unwrap_or_else(|_| state.to_owned());
    cache.join(format!("pgsql_tmp_index_{:08x}", id_of(state.as_os_str().as_encoded_bytes()) as u32))
}

/// Deletes the indexes in a directory that is no longer used for them.
pub fn discard(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if ids_in(&entry.file_name().to_string_lossy()).is_some() {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Returns the table and the index with whose IDs the name of a file begins, or `None` if the file is not ours.
fn ids_in(name: &str) -> Option<(Id, Id)> {
    let mut ids = name.split('-').map(|digits| Id::from_str_radix(digits, 16).ok().filter(|_| digits.len() == 32));
    ids.next()?.zip(ids.next()?)
}

/// What needs space, which determines what may be evicted for it.
#[derive(Clone, Copy)]
pub enum Purpose<'a> {
    Merge,
    /// A run for files from this sequence number on.
    Build(&'a Index, i64),
    Shrink,
}

type Tables = HashMap<Id, Arc<Table>>;

pub struct Store {
    pub(super) disk: Arc<Disk>,
    pub(super) jobs: Jobs,
    pub(super) seeks: Counter,
    /// The kibibytes of pages that all lookups together may hold while they decode them, and the most that one may take.
    pub(super) page_kb: Semaphore,
    pub(super) request_page_kb: u32,
    tables: OnceLock<Mutex<Tables>>,
    size_mb: AtomicU64,
    evicting: Mutex<()>,
}

impl Store {
    pub(super) fn new(directory: PathBuf, memory_mb: u64) -> Arc<Self> {
        // Backends open the filters, and have another working directory.
        let directory = std::path::absolute(&directory).unwrap_or(directory);
        let request_page_kb = (memory_mb << 10).clamp(REQUEST_PAGE_KB_MIN, REQUEST_PAGE_KB_MAX) as u32;
        Arc::new(Self {
            page_kb: Semaphore::new(2 * request_page_kb.max((memory_mb << 10) as u32) as usize),
            request_page_kb,
            disk: Disk::new(directory, (memory_mb << 20) as usize),
            jobs: Jobs::default(),
            seeks: counter!(names::INDEX_SEEKS_TOTAL),
            tables: OnceLock::new(),
            size_mb: UNKNOWN.into(),
            evicting: Mutex::default(),
        })
    }

    pub(super) fn registry(&self) -> MutexGuard<'_, Tables> {
        lock(self.tables.get_or_init(|| load(&self.disk).into()))
    }

    pub(super) fn tables(&self) -> Vec<Arc<Table>> {
        self.registry().values().cloned().collect()
    }

    pub(super) fn table(&self, id: Id) -> Arc<Table> {
        table_in(&mut self.registry(), id)
    }

    fn indexes(&self) -> Vec<Arc<Index>> {
        self.tables().iter().flat_map(|table| table.indexes()).collect()
    }

    pub fn has_size(&self, size_mb: Option<u64>) -> bool {
        self.size_mb.load(Relaxed) == size_mb.unwrap_or(DEFAULT)
    }

    /// Applies `coldfront.index_size_mb`.
    pub fn set_size(&self, size_mb: Option<u64>) {
        if !self.has_size(size_mb) {
            self.size_mb.store(size_mb.unwrap_or(DEFAULT), Relaxed);
            if size_mb == Some(0) {
                self.tables().iter().for_each(|table| table.clear());
            }
            self.note_more_room();
            self.shrink();
        }
    }

    /// Lets what did not fit be tried again.
    pub(super) fn note_more_room(&self) {
        self.indexes().iter().for_each(|index| lock(&index.contents).no_room = None);
    }

    pub(super) fn limit(&self) -> u64 {
        let space = Space::of(&self.disk.directory);
        limit(self.size_mb.load(Relaxed), space.total, space.available(self.disk.used()))
    }

    /// Returns how many bytes can be written without evicting a run.
    pub(super) fn room_for_runs(&self) -> u64 {
        let runs = self.indexes().into_iter().flat_map(|index| [index.runs(), index.filters()].concat());
        self.limit().saturating_sub(runs.map(|run| run.bytes()).sum())
    }

    pub(super) fn shrink(&self) {
        // Files that are being written cannot be evicted, but their next write fails.
        let _ = self.make_room(0, Purpose::Shrink).map(drop);
    }

    pub(super) fn reserve(&self, bytes: u64, purpose: Purpose<'_>) -> Result<()> {
        self.make_room(bytes, purpose).map(|_evicting| self.disk.add(bytes))
    }

    /// The room remains for as long as the guard is held.
    pub(super) fn make_room(&self, bytes: u64, purpose: Purpose<'_>) -> Result<MutexGuard<'_, ()>> {
        let evicting = lock(&self.evicting);
        let rest = self.limit().checked_sub(bytes).ok_or(Error::Full)?;
        let fits = || self.disk.used() <= rest;
        if !fits() {
            self.evict_runs(purpose, &fits);
        }
        if fits() { Ok(evicting) } else { Err(Error::Full) }
    }

    fn evict_runs(&self, purpose: Purpose<'_>, fits: &dyn Fn() -> bool) {
        let (mut others, recent_ms) = (self.indexes(), now_ms() - RECENT_MS);
        match purpose {
            Purpose::Merge => return,
            Purpose::Build(own, _) => {
                let (was_evicted, own_ms) = (lock(&own.contents).was_evicted, own.used_ms.load(Relaxed));
                let before_ms = if was_evicted || own_ms < recent_ms { own_ms.min(recent_ms) } else { u64::MAX };
                others.retain(|other| !std::ptr::eq(&**other, own) && other.used_ms.load(Relaxed) < before_ms);
            }
            Purpose::Shrink => {}
        }
        others.sort_by_cached_key(|index| index.used_ms.load(Relaxed));
        others.iter().for_each(|index| _ = evict_oldest(index, i64::MAX, fits));
        if let Purpose::Build(own, sequence) = purpose
            && let Some(evicted) = evict_oldest(own, sequence, fits)
        {
            note_no_room(own, evicted);
        }
        if matches!(purpose, Purpose::Shrink) {
            for index in others.iter().take_while(|_| !fits()) {
                let filters = index.filters();
                index.remove(|run| filters.iter().any(|filter| Arc::ptr_eq(filter, run)));
            }
        }
    }
}

/// `available` includes the space that the indexes already take.
pub(super) fn limit(size_mb: u64, total: u64, available: u64) -> u64 {
    match size_mb {
        DEFAULT => (total / 10).min(available / 2),
        _ => size_mb.saturating_mul(1 << 20).min(available - SPARE_BYTES.min(available / 2)),
    }
}

/// Evicts runs whose files precede a sequence number, and returns the number of the newest such file.
fn evict_oldest(index: &Index, before: i64, fits: &dyn Fn() -> bool) -> Option<i64> {
    let (mut runs, mut newest) = (index.runs(), None);
    runs.sort_by_cached_key(|run| run.sequence());
    for run in runs.iter().take_while(|run| run.sequence() < before && !fits()) {
        let count = index.remove(|other| Arc::ptr_eq(other, run));
        counter!(names::INDEX_EVICTIONS_TOTAL, "kind" => "run").increment(count);
        let mut contents = lock(&index.contents);
        (contents.evictions, contents.was_evicted, newest) = (contents.evictions + count, true, Some(run.sequence()));
    }
    newest
}

pub(super) fn note_no_room(index: &Index, sequence: i64) {
    let obstacle = Obstacle { reason: Error::Full.to_string(), until_ms: now_ms() + RECENT_MS };
    let no_room = &mut lock(&index.contents).no_room;
    let earlier = no_room.as_ref().filter(|(_, earlier)| earlier.until_ms > now_ms()).map_or(0, |(last, _)| *last);
    *no_room = Some((sequence.max(earlier), obstacle));
}

fn table_in(tables: &mut Tables, id: Id) -> Arc<Table> {
    tables.entry(id).or_insert_with(|| Arc::new(Table { id, ..Table::default() })).clone()
}

/// Reads the headers of all runs. Files that none of them names are dropped, and thereby removed. So are those of
/// another format, which do not count as damaged.
fn load(disk: &Arc<Disk>) -> Tables {
    let (mut tables, mut parts, mut headers) = (Tables::new(), HashMap::new(), Vec::new());
    let boot_time = machine::boot_time();
    for entry in fs::read_dir(&disk.directory).into_iter().flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let (Some((table, id)), Ok(metadata)) = (ids_in(&name), entry.metadata()) else { continue };
        let file = || DiskFile::found(disk, entry.path(), &metadata, boot_time);
        match name.rsplit('.').next().unwrap_or_default() {
            _ if !disk::has_current_format(&entry.path()) => file().remove(),
            kind @ (RUN | FILTER) => {
                headers.push((table, id, kind.to_owned(), metadata.modified().map_or(0, unix_ms), file()))
            }
            PART => parts.extend([file()].map(|file| (file.identity, file))),
            TEMPORARY => file().remove(),
            _ => {}
        }
    }
    for (table, id, kind, used_ms, file) in headers {
        let (table, may_be_torn) = (table_in(&mut tables, table), file.may_be_torn.load(Relaxed));
        match Run::load(file, &mut parts) {
            Ok(run) if kind == FILTER => lock(&table.index(id).contents).add_filter(run),
            Ok(run) => {
                table.index(id).used_ms.fetch_max(used_ms, Relaxed);
                lock(&table.index(id).contents).add(run);
            }
            Err(_) if may_be_torn => note_torn(1),
            Err(_) => note_damage(&table.index(id), 1),
        }
    }
    tables
}
