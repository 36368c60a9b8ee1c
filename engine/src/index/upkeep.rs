//! Indexes the new files of commits and compactions, and removes what is no longer needed.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, SystemTime};

use coldfront_core::frame::Failure;
use coldfront_core::index::requests::FutureFile;
use iceberg::spec::TableMetadata;

use super::base::{self, Id, MINUTE_MS, Result, lock, now_ms};
use super::files::run::Run;
use super::jobs::Lane;
use super::merge;
use super::registry::{Index, Table};
use super::source::data_file::OpenFile;
use super::source::files::LiveFile;
use super::source::state::{State, Version};
use super::store::{RECENT_MS, Store};
use super::target::{Owner, Target};
use crate::free_space::Space;
use crate::request::IsCanceled;
use crate::scan::DataFile;

/// The free space is checked at each tick, and everything else once in a sweep.
const TICK_MS: u64 = 1000;
const SWEEP_MS: u64 = MINUTE_MS / 2;
/// New files are indexed for this long after the last use of an index.
const IN_USE_MS: u64 = 24 * 60 * MINUTE_MS;
/// Unused files are removed after this time, because the engine does not learn of every drop, as on a standby.
const UNUSED_MS: u64 = 30 * IN_USE_MS;

impl Store {
    /// `memory_mb` is the size of the cache of blocks.
    pub fn start(directory: PathBuf, memory_mb: u64) -> std::io::Result<Arc<Self>> {
        let store = Self::new(directory, memory_mb);
        let weak = Arc::downgrade(&store);
        std::thread::Builder::new().name("index-upkeep".into()).spawn(move || {
            let mut least_room = u64::MAX;
            for elapsed_ms in (0u64..).step_by(TICK_MS as usize) {
                let Some(store) = weak.upgrade() else { return };
                if elapsed_ms.is_multiple_of(SWEEP_MS) {
                    store.sweep(now_ms());
                }
                if store.disk.used() > 0 {
                    store.shrink();
                }
                // A pass that shrinks its heap makes room for the indexes that did not fit before.
                let room = Space::of(&store.disk.directory).available(store.disk.used());
                if room / 2 > least_room {
                    store.note_more_room();
                    least_room = room;
                }
                least_room = least_room.min(room);
                std::thread::sleep(Duration::from_millis(TICK_MS));
            }
        })?;
        Ok(store)
    }

    pub(super) fn sweep(self: &Arc<Self>, now_ms: u64) {
        for table in self.tables() {
            note_absent_files(&table, now_ms);
            let expired = merge::expired_files(&table, now_ms);
            let is_obsolete = |run: &Run, used_ms: u64| {
                used_ms + UNUSED_MS < now_ms
                    || run.members.iter().all(|file| file.is_void || expired.contains(&file.id))
            };
            for index in table.indexes() {
                index.remove(|run| is_obsolete(run, index.used_ms.load(Relaxed)));
                let _ = index.used_ms.try_update(Relaxed, Relaxed, |ms| (ms + UNUSED_MS < now_ms).then_some(0));
                remove_needless_filters(&index);
                lock(&index.contents).unreadable.retain(|_, obstacle| obstacle.until_ms > now_ms);
                if index.used_ms.load(Relaxed) + 2 * SWEEP_MS > now_ms {
                    record_use(&index);
                }
                if index.is_wanted() {
                    merge::start(self, &table, &index, now_ms);
                }
            }
            lock(&table.indexes).retain(|_, index| {
                let contents = lock(&index.contents);
                let has_news = contents.definition.is_some() || contents.damaged_files + contents.evictions > 0;
                Arc::strong_count(index) > 1 || has_news || contents.runs().len() + contents.filters().len() > 0
            });
        }
        self.registry().retain(|_, table| Arc::strong_count(table) > 1 || !lock(&table.indexes).is_empty());
    }
}

/// After a restart, the time of a file stands for the last use of its index. A failure only affects the order of evictions.
fn record_use(index: &Index) {
    if let Some(file) = index.runs().first().and_then(|run| run.files().next_back()) {
        let time = SystemTime::UNIX_EPOCH + Duration::from_millis(index.used_ms.load(Relaxed));
        let _ = std::fs::File::open(&file.path).and_then(|file| file.set_modified(time));
    }
}

/// Removes the bare filters whose files have all got runs since.
fn remove_needless_filters(index: &Index) {
    let (runs, mut filters) = (index.runs(), index.filters());
    filters.retain(|filter| filter.members.iter().all(|file| runs.iter().any(|run| run.member(file.id).is_some())));
    index.remove(|run| filters.iter().any(|filter| Arc::ptr_eq(filter, run)));
}

fn note_absent_files(table: &Table, now_ms: u64) {
    let mut files: Vec<Id> = Vec::new();
    for run in table.indexes().iter().flat_map(|index| [index.runs(), index.filters()].concat()) {
        files.extend(run.members.iter().map(|member| member.id));
    }
    let mut history = lock(&table.history);
    // The last state stays longer, because the next one is derived from it.
    let last = history.states.last().map(|state| state.id);
    let lifetime_ms = |state: &State| if Some(state.id) == last { RECENT_MS } else { MINUTE_MS };
    history.states.retain(|state| state.used_ms.load(Relaxed) + lifetime_ms(state) > now_ms);
    files.retain(|id| !history.is_current(*id) && history.states.iter().all(|state| state.number_of(*id).is_none()));
    history.absent_ms = files.into_iter().map(|id| (id, *history.absent_ms.get(&id).unwrap_or(&now_ms))).collect();
}

fn targets_in_use(store: &Arc<Store>, table: &Arc<Table>, metadata: &TableMetadata) -> Vec<Target> {
    let resolve = |index: Arc<Index>| {
        let definition = lock(&index.contents).definition.clone()?;
        Target::new(store, table.clone(), metadata, &definition).ok().filter(|target| target.index.id == index.id)
    };
    table
        .indexes()
        .into_iter()
        .filter(|index| index.used_ms.load(Relaxed) + IN_USE_MS > now_ms())
        .filter_map(resolve)
        .collect()
}

impl Owner<'_> {
    /// Indexes the new files of a commit in the background, while the cache still has them.
    pub fn follow(self, version: Version) {
        let id = self.table_id(&version.metadata.uuid().to_string());
        let Some(table) = self.store.registry().get(&id).cloned() else { return };
        *lock(&table.committed) = Some(version);
        let store = self.store.clone();
        self.store.jobs.add(Lane::Short, move || {
            if let Err(error) = follow(&store, &table) {
                tracing::debug!(%error, "could not index the files of a commit");
            }
        });
    }

    /// Indexes files that are about to replace others, and unpacks their pages if most of those of the table are cached.
    pub fn expect(self, version: &Version, files: &[FutureFile], is_canceled: IsCanceled<'_>) -> Result<(), Failure> {
        let targets = targets_in_use(self.store, &self.table(&version.metadata), &version.metadata);
        let Some(first) = targets.first() else { return Ok(()) };
        let state = first.table.state(version, is_canceled)?;
        let work = || -> Result<()> {
            let mut complete = Vec::new();
            for FutureFile { path, bytes, rows } in files.iter().filter(|file| file.rows > 0) {
                let file = DataFile::unlisted(path, *bytes, *rows, version.metadata.last_sequence_number());
                let opened = base::wait(&version.objects, is_canceled, OpenFile::open(&state.io, &file))?;
                // Only the manifest will tell whether a missing column has a partition value.
                if first.schema.fields.iter().all(|field| !opened.leaves(field).is_empty()) {
                    complete.push(LiveFile::new(Arc::new(file)));
                }
            }
            for target in targets.iter().filter(|target| !target.layout.is_computed()) {
                if lock(&target.index.contents).no_room.is_none() {
                    target.index_files(&state.io, &Vec::from_iter(&complete), is_canceled)?;
                }
            }
            if 2 * first.cached_rows(&state) > state.rows {
                first.unpack(&state.io, Vec::from_iter(&complete), is_canceled)?;
            }
            Ok(())
        };
        work().or_else(|error| error.tolerate(&version.objects))
    }
}

fn follow(store: &Arc<Store>, table: &Arc<Table>) -> Result<()> {
    let Some(version) = lock(&table.committed).take() else { return Ok(()) };
    let targets = targets_in_use(store, table, &version.metadata);
    if targets.is_empty() {
        return Ok(());
    }
    let state = table.state(&version, &|| false)?;
    targets.iter().try_for_each(|target| target.start_build(&state, &|| !target.index.is_wanted()))
}
