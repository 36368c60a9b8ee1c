//! Tracks the files that one transaction has written, and removes those that it does not commit.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use coldfront_core::ident::TableRef;
use coldfront_core::offload::Rule;
use coldfront_lake::io::ObjectIo;
use coldfront_lake::{LakeError, Result};
use futures::TryStreamExt;
use iceberg::spec::TableMetadata;

use super::io::{self, StagedIo};
use super::recovery::RETRY;
use super::remove::remove_staged;
use crate::instance::Instance;
use crate::journal::{Base, Entries, Journal, Line};

/// How long the removal of files may delay a rollback.
const REMOVE_LIMIT: Duration = Duration::from_secs(10);
const REMOVE_LIMIT_AFTER_CANCEL: Duration = Duration::from_millis(500);
/// A request that was abandoned can still reach the store, so its file is removed a second time after this delay.
const SECOND_REMOVAL: Duration = Duration::from_secs(2);
/// Manifests beyond this size in total are written to the store immediately.
const HELD_BYTES_MAX: usize = 16 << 20;
const CONCURRENT_UPLOADS: usize = 16;

pub struct Staging {
    pub instance: Arc<Instance>,
    journal: Journal,
    /// Whether raw SQL has changed rows. Its output does not fill the cache, and neither do the manifests for it.
    pub has_raw_rows: AtomicBool,
    /// Whether the commit was canceled, probably because the store keeps it waiting.
    pub is_canceled: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    phase: Phase,
    tables: Vec<Base>,
    files: BTreeMap<String, StagedFile>,
    /// The sizes of the manifests that exist only in memory.
    held: HashMap<String, usize>,
}

#[derive(Default, Clone, Copy, PartialEq, Eq)]
enum Phase {
    #[default]
    Open,
    /// The catalog may have applied the commit.
    Committing,
    /// PostgreSQL may have recorded the commit, which can then be published at any later time.
    HandedOver,
    Ended,
}

struct StagedFile {
    /// The staged input that the file belongs to, if any.
    input: Option<u64>,
    progress: Progress,
}

pub(super) enum Progress {
    Writing,
    /// A multipart upload was requested, and its ID is not known yet.
    Starting,
    Uploading(String),
    Complete,
}

impl Progress {
    fn line(&self, url: &str) -> Option<Line> {
        match self {
            Self::Starting => Some(Line::Opened(url.to_owned())),
            Self::Uploading(id) => Some(Line::Upload { url: url.to_owned(), id: id.clone() }),
            Self::Writing | Self::Complete => None,
        }
    }
}

impl Staging {
    pub fn new(instance: Arc<Instance>) -> Arc<Self> {
        Arc::new(Self {
            journal: instance.journals.begin(&instance.lake),
            instance,
            has_raw_rows: AtomicBool::default(),
            is_canceled: AtomicBool::default(),
            state: Mutex::default(),
        })
    }

    /// Returns I/O for a table that journals each file before writing it, and holds manifests in memory.
    pub fn io(self: &Arc<Self>, table: &TableRef, metadata: &TableMetadata, input: Option<u64>) -> Arc<dyn ObjectIo> {
        self.offloading_io(table, metadata, input, None)
    }

    /// Like [`Self::io`], but the data files that a rule selects are replaced with stub files.
    pub fn offloading_io(
        self: &Arc<Self>,
        table: &TableRef,
        metadata: &TableMetadata,
        input: Option<u64>,
        offload: Option<Rule>,
    ) -> Arc<dyn ObjectIo> {
        self.mention_table(table, metadata);
        Arc::new(StagedIo { staging: self.clone(), table: self.instance.objects.table(metadata), input, offload })
    }

    /// Journals a table that may get files, unless it is known. Recovery loads it to obtain vended credentials.
    pub fn mention_table(&self, table: &TableRef, metadata: &TableMetadata) {
        if !self.lock().tables.iter().any(|base| base.location == metadata.location()) {
            self.record_table(table, metadata);
        }
    }

    /// Journals the state on which a commit builds. Recovery looks for the commit in the history after that state.
    pub fn record_table(&self, table: &TableRef, metadata: &TableMetadata) {
        let base = Base {
            namespace: table.namespace.clone(),
            name: table.name.clone(),
            uuid: metadata.uuid().to_string(),
            location: metadata.location().to_owned(),
            snapshot: metadata.current_snapshot_id(),
        };
        self.lock().tables.push(base.clone());
        self.journal.append(Line::Table(base));
    }

    /// Journals a file that is about to be written.
    pub(super) fn begin_file(&self, url: &str, input: Option<u64>) -> Result<()> {
        let catalog = self.instance.catalog().and_then(|lake| lake.embedded());
        if catalog.is_some_and(|catalog| !catalog.files.contains(url)) {
            return Err(LakeError::Outside { url: url.to_owned(), warehouse: self.instance.lake.warehouse.clone() });
        }
        let mut state = self.lock();
        if state.phase != Phase::Open {
            return Err(LakeError::Refused(format!("cannot write {url} because its transaction has ended")));
        }
        self.journal.append(Line::Object(url.to_owned()));
        state.files.insert(url.to_owned(), StagedFile { input, progress: Progress::Writing });
        Ok(())
    }

    pub(super) fn advance(&self, url: &str, progress: Progress) {
        if let Some(file) = self.lock().files.get_mut(url) {
            progress.line(url).into_iter().for_each(|line| self.journal.append(line));
            file.progress = progress;
        }
    }

    /// Takes responsibility for a new file that was written by other means.
    pub fn adopt(&self, url: &str) {
        let file = StagedFile { input: None, progress: Progress::Complete };
        if self.lock().files.insert(url.to_owned(), file).is_none() {
            self.journal.append(Line::Object(url.to_owned()));
        }
    }

    /// Renames a local file.
    pub fn rename(&self, from: &str, to: &str) -> Result<()> {
        self.adopt(to);
        std::fs::rename(from, to).map_err(|cause| io::unwritable(to, cause))?;
        self.lock().files.remove(from);
        Ok(())
    }

    /// Keeps a manifest in memory. Returns false if there is no room.
    pub(super) fn hold(&self, url: &str, bytes: &Bytes) -> bool {
        let mut state = self.lock();
        let has_room = state.held.values().sum::<usize>() + bytes.len() <= HELD_BYTES_MAX;
        if has_room {
            state.held.insert(url.to_owned(), bytes.len());
            self.instance.objects.hold(url, bytes.clone());
        }
        has_room
    }

    /// Writes those of a table's files that exist only in memory to the store.
    pub async fn store_held(self: &Arc<Self>, metadata: &TableMetadata, urls: &[String]) -> Result<()> {
        let objects = &self.instance.objects;
        let io = StagedIo { staging: self.clone(), table: objects.table(metadata), input: None, offload: None };
        let held = futures::stream::iter(urls.iter().filter_map(|url| Some(Ok((url, objects.held(url)?)))));
        held.try_for_each_concurrent(CONCURRENT_UPLOADS, |(url, bytes)| io.store(url, bytes)).await
    }

    /// Removes each file unless `keep` accepts its URL and input. Failures are retried in the background.
    pub fn retain(&self, keep: impl Fn(&str, Option<u64>) -> bool) {
        let mut state = self.lock();
        state.held.extract_if(|url, _| !keep(url, None)).for_each(|(url, _)| drop(self.instance.objects.release(&url)));
        let garbage: BTreeMap<_, _>;
        (state.files, garbage) =
            std::mem::take(&mut state.files).into_iter().partition(|(url, file)| keep(url, file.input));
        if garbage.is_empty() {
            return;
        }
        let mut lines: Vec<Line> = state.tables.iter().cloned().map(Line::Table).collect();
        drop(state);
        for (url, file) in &garbage {
            lines.push(Line::Object(url.clone()));
            lines.extend(file.progress.line(url));
        }
        let limit = if self.is_canceled.load(Relaxed) { REMOVE_LIMIT_AFTER_CANCEL } else { REMOVE_LIMIT };
        let delay = match remove_staged(&self.instance, &Entries::of(lines.clone()), limit) {
            Ok(()) if garbage.values().all(|file| matches!(file.progress, Progress::Complete)) => return,
            Ok(()) => SECOND_REMOVAL,
            Err(error) => {
                tracing::warn!("{:#}; it will be tried again", anyhow::Error::from(error));
                RETRY
            }
        };
        // These files need a journal of their own, because the transaction may still commit.
        let journal = self.instance.journals.begin(&self.instance.lake);
        lines.into_iter().for_each(|line| journal.append(line));
        self.leave(&journal, delay);
    }

    /// Must be called each time before the commit is sent. No file is removed until the outcome is known.
    pub fn committing(&self) {
        self.lock().phase = Phase::Committing;
        self.journal.append(Line::Committing);
    }

    /// Leaves the decision to PostgreSQL. The files stay unless [`Self::rejected`] is called.
    pub fn hand_over(&self) {
        // The mark protects the files even if the journal cannot be removed.
        self.journal.append(Line::Committing);
        self.journal.forget();
        self.lock().phase = Phase::HandedOver;
    }

    /// Records that the commit was not applied and never will be.
    pub fn rejected(&self) {
        self.lock().phase = Phase::Open;
    }

    /// Records that the files now belong to their tables.
    pub fn committed(&self) {
        let mut state = self.lock();
        (state.phase, state.files) = (Phase::Ended, BTreeMap::new());
        self.journal.forget();
    }

    /// Removes all uncommitted files. If a commit is in doubt, recovery decides about them.
    pub fn roll_back(&self) {
        let phase = std::mem::replace(&mut self.lock().phase, Phase::Ended);
        if phase != Phase::Open {
            self.lock().files.clear();
        }
        if phase == Phase::Committing {
            self.leave(&self.journal, RETRY);
        }
        self.retain(|_, _| false);
        if phase == Phase::Open {
            self.journal.forget();
        }
    }

    fn leave(&self, journal: &Journal, delay: Duration) {
        if journal.is_kept() {
            self.instance.journals.leave(journal.path.clone(), delay);
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
