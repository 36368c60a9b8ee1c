//! The runs and recent states of a table. No lock here is held while the lake is read.

use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, OnceLock};

use coldfront_core::frame::Failure;
use coldfront_core::index::{Definition, Keys};
use metrics::counter;

use super::base::{Id, lock, now_ms};
use super::files::postings::POSITION_MAX;
use super::files::run::{Member, Run};
use super::source::files::{Bounds, Ids};
use super::source::state::{State, Version};
use crate::metrics as names;
use crate::request::IsCanceled;

/// This many states of a table stay in memory.
pub const STATES_MAX: usize = 8;

/// A run is abridged if it has this many rows, and at least one in so many of its index. Smaller ones would save little, and
/// are merged so often that their keys had better not be read from the lake each time.
const ABRIDGED_ROWS_MIN: u64 = if cfg!(test) { 2000 } else { 128 << 10 };
const ABRIDGED_SHARE_DIVISOR: u64 = 16;

/// Supplies [`Contents::version`]. The numbers never repeat, not even after an index has been cleared.
static VERSIONS: AtomicU64 = AtomicU64::new(1);

/// The runs that serve a state.
pub struct View {
    /// The result of [`State::numbering`].
    pub numbering: (Id, u64),
    pub runs: Vec<Arc<Run>>,
    /// The numbers of the files that no run covers, in the order of their IDs, with the keys that they may have.
    pub uncovered: Vec<(usize, [Option<Bounds>; 2])>,
    /// The bare filters of those files, and the numbers of the files that have none.
    pub filters: Vec<Arc<Run>>,
    pub unfiltered: Vec<usize>,
}

impl View {
    /// Whether most rows have to be read from their data files even if only their keys are wanted.
    pub fn is_abridged(&self) -> bool {
        let sum = |of_run: fn(&Run) -> u64| self.runs.iter().map(|run| of_run(run)).sum::<u64>();
        2 * sum(Run::abridged_rows) > sum(Run::rows)
    }
}

/// Keeps files from being indexed for a while, so that a build that fails is not repeated in a loop.
pub struct Obstacle {
    pub reason: String,
    pub until_ms: u64,
}

#[derive(Default)]
pub struct Contents {
    /// The largest comes first.
    runs: Vec<Arc<Run>>,
    /// A unique index keeps bare filters for the files whose runs do not fit on the disk.
    filters: Vec<Arc<Run>>,
    pub views: Vec<Arc<View>>,
    /// The serial number of a [base](super::source::files::Files::shared), and its files that may be uncovered. All others
    /// are covered in every state, so a new view need not examine them.
    pub doubtful: Option<(u64, HashSet<Id>)>,
    /// This changes with the runs and the filters.
    pub version: u64,
    /// Set if the index has been used since the engine started, and not been dropped.
    pub definition: Option<Definition>,
    pub unreadable: HashMap<Id, Obstacle>,
    /// There is no room for the files up to this sequence number.
    pub no_room: Option<(i64, Obstacle)>,
    /// No background work starts before this time.
    pub retry_ms: u64,
    pub filter_retry_ms: u64,
    /// No abridged run is merged before this time.
    pub reread_retry_ms: u64,
    /// Such an index evicts none that is in use, or the two would take turns forever.
    pub was_evicted: bool,
    pub evictions: u64,
    pub damaged_files: u64,
}

impl Contents {
    pub fn runs(&self) -> &[Arc<Run>] {
        &self.runs
    }

    pub fn filters(&self) -> &[Arc<Run>] {
        &self.filters
    }

    fn note_change(&mut self) {
        self.views.clear();
        self.version = VERSIONS.fetch_add(1, Relaxed);
    }

    pub fn add(&mut self, run: Run) {
        run.keep();
        self.runs.push(Arc::new(run));
        self.runs.sort_by_key(|run| Reverse(run.rows()));
        self.note_change();
    }

    pub fn add_filter(&mut self, filter: Run) {
        filter.keep();
        self.filters.push(Arc::new(filter));
        self.note_change();
    }

    /// Takes runs and filters out of use. The caller removes their files after it has released the lock.
    #[must_use]
    pub fn take(&mut self, is_taken: impl Fn(&Arc<Run>) -> bool) -> Vec<Arc<Run>> {
        let mut taken: Vec<_> = self.runs.extract_if(.., |run| is_taken(run)).collect();
        if let Some((_, doubtful)) = &mut self.doubtful {
            doubtful.extend(taken.iter().flat_map(|run| &run.members).map(|member| member.id));
        }
        taken.extend(self.filters.extract_if(.., |filter| is_taken(filter)));
        if !taken.is_empty() {
            self.note_change();
        }
        taken
    }
}

#[derive(Default)]
pub struct Index {
    pub id: Id,
    pub contents: Mutex<Contents>,
    pub used_ms: AtomicU64,
    /// One is held while small files are indexed, and the other for large ones.
    pub turns: [tokio::sync::Mutex<()>; 2],
    /// A build is queued or running in the background.
    pub is_building: AtomicBool,
    pub is_filtering: AtomicBool,
}

impl Index {
    pub fn runs(&self) -> Vec<Arc<Run>> {
        lock(&self.contents).runs.clone()
    }

    pub fn filters(&self) -> Vec<Arc<Run>> {
        lock(&self.contents).filters.clone()
    }

    pub fn is_wanted(&self) -> bool {
        lock(&self.contents).definition.is_some()
    }

    /// Whether a new run may abridge its keys. The engine cannot restore computed keys, and whoever includes columns wants
    /// answers from the index alone.
    pub fn may_abridge(&self, members: &[Member]) -> bool {
        let contents = lock(&self.contents);
        let has_plain_keys = |index: &Definition| matches!(index.keys, Keys::Stored(_)) && index.included.is_empty();
        let least_rows = contents.runs.iter().map(|run| run.rows()).sum::<u64>() / ABRIDGED_SHARE_DIVISOR;
        let rows = members.iter().fold(0u64, |sum, member| sum.saturating_add(member.rows));
        contents.definition.as_ref().is_some_and(has_plain_keys)
            && (least_rows.max(ABRIDGED_ROWS_MIN)..POSITION_MAX).contains(&rows)
    }

    pub fn remove(&self, is_removed: impl Fn(&Arc<Run>) -> bool) -> u64 {
        let taken = lock(&self.contents).take(is_removed);
        taken.iter().for_each(|run| run.remove());
        taken.len() as u64
    }

    /// Removes the runs that could not be read.
    pub fn remove_damaged(&self) -> u64 {
        let torn = self.remove(|run| run.is_damaged() && !run.has_unexplained_damage());
        let damaged = self.remove(|run| run.has_unexplained_damage());
        note_torn(torn);
        note_damage(self, damaged);
        torn + damaged
    }

    pub fn clear(&self) {
        let old = std::mem::take(&mut *lock(&self.contents));
        old.runs.iter().chain(&old.filters).for_each(|run| run.remove());
    }
}

/// What is known about the files that a table still has.
#[derive(Default)]
pub struct History {
    pub states: Vec<Arc<State>>,
    /// The sequence number and the files of the newest committed state, and the files of the last one loaded.
    pub newest: Option<(i64, Ids)>,
    last: Ids,
    /// Since when the files of runs have been in no state.
    pub absent_ms: HashMap<Id, u64>,
}

impl History {
    pub fn is_current(&self, file: Id) -> bool {
        self.last.contains(file) || self.newest.as_ref().is_none_or(|(_, ids)| ids.contains(file))
    }
}

#[derive(Default)]
pub struct Table {
    pub id: Id,
    /// The names of files do not show it, so it is known only once the table has been used.
    pub uuid: OnceLock<String>,
    /// A run that was begun before an erasure may have erased rows, and is discarded.
    pub erasures: AtomicU64,
    pub indexes: Mutex<HashMap<Id, Arc<Index>>>,
    /// The bytes that lookups have unpacked from the large pages of each data file.
    pub large_page_bytes: Mutex<HashMap<Id, u64>>,
    pub history: Mutex<History>,
    /// The last commit whose files have yet to be indexed.
    pub committed: Mutex<Option<Version>>,
}

impl Table {
    /// Returns how the names of the files of an index begin.
    pub fn prefix(&self, id: Id) -> String {
        format!("{:032x}-{id:032x}", self.id)
    }

    pub fn index(&self, id: Id) -> Arc<Index> {
        lock(&self.indexes).entry(id).or_insert_with(|| Arc::new(Index { id, ..Index::default() })).clone()
    }

    pub fn indexes(&self) -> Vec<Arc<Index>> {
        lock(&self.indexes).values().cloned().collect()
    }

    pub fn state(&self, version: &Version, is_canceled: IsCanceled<'_>) -> Result<Arc<State>, Failure> {
        let id = version.id();
        let find = |history: &History| history.states.iter().find(|state| state.id == id).cloned();
        let (known, earlier) = {
            let history = lock(&self.history);
            (find(&history), history.states.last().cloned())
        };
        let state = known.map_or_else(|| State::load(version, earlier.as_deref(), is_canceled).map(Arc::new), Ok)?;
        let (mut history, sequence) = (lock(&self.history), version.metadata.last_sequence_number());
        let (known, ids) = (find(&history), || state.files.ids());
        // In format version 1, all states have the same number.
        let is_newer = |(newest, _): &(i64, _)| *newest < sequence || (*newest == sequence && known.is_none());
        let is_current = version.is_committed && version.snapshot_id() == version.metadata.current_snapshot_id();
        if is_current && history.newest.as_ref().is_none_or(is_newer) {
            history.newest = Some((sequence, ids()));
        }
        if known.is_none() {
            history.last = ids();
            history.absent_ms.retain(|file, _| state.number_of(*file).is_none());
            history.states.sort_by_cached_key(|state| Reverse(state.used_ms.load(Relaxed)));
            history.states.truncate(STATES_MAX - 1);
            history.states.push(state.clone());
        }
        let state = known.unwrap_or(state);
        state.used_ms.store(now_ms(), Relaxed);
        Ok(state)
    }

    pub fn clear(&self) {
        self.indexes().iter().for_each(|index| index.clear());
        *lock(&self.history) = History::default();
    }
}

pub fn note_damage(index: &Index, files: u64) {
    if files > 0 {
        lock(&index.contents).damaged_files += files;
        counter!(names::INDEX_DAMAGED_TOTAL).increment(files);
        tracing::warn!(files, "discarded missing or damaged index files, which are rebuilt when they are needed");
    }
}

/// Such files are expected after a power failure, so neither `coldfront.check()` nor the metrics count them.
pub fn note_torn(files: u64) {
    if files > 0 {
        tracing::info!(files, "discarded index files that had not reached the disk when the machine stopped");
    }
}
