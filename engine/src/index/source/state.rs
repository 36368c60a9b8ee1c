//! The data files of one state of a table, which all sessions and indexes share.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};

use coldfront_core::frame::Failure;
use coldfront_core::lake_names::NO_SNAPSHOT;
use coldfront_lake::metadata::NewFile;
use futures::{StreamExt, TryStreamExt, stream};
use iceberg::spec::TableMetadata;
use roaring::RoaringTreemap;

use crate::index::base::{self, Error, Id, Result, id_of, now_ms};
use crate::index::files::run::Member;
use crate::request::IsCanceled;
use crate::scan::{DataFile, REQUESTS_MAX, Scan};
use crate::storage::{Objects, TableIo};

/// Selects a state.
#[derive(Clone)]
pub struct Version {
    pub objects: Arc<Objects>,
    pub metadata: Arc<TableMetadata>,
    /// The default is the current snapshot.
    pub snapshot: Option<i64>,
    pub staged: Vec<NewFile>,
    /// The metadata has no changes of an open transaction.
    pub is_committed: bool,
}

impl Version {
    pub fn snapshot_id(&self) -> Option<i64> {
        self.snapshot.or(self.metadata.current_snapshot_id()).filter(|id| *id != NO_SNAPSHOT)
    }

    /// A commit that is rebased keeps its snapshot ID, but gets another manifest list.
    pub(in crate::index) fn id(&self) -> Id {
        let (metadata, snapshot) = (&self.metadata, self.snapshot_id());
        let list = snapshot.and_then(|id| metadata.snapshot_by_id(id)).map(|snapshot| snapshot.manifest_list());
        let staged: Vec<_> = self.staged.iter().map(|new| new.file.file_path()).collect();
        let access = (self.objects.key, Arc::as_ptr(&self.objects));
        id_of(format!("{:?}", (access, metadata.current_schema_id(), snapshot, list, staged)))
    }
}

#[derive(Clone)]
pub struct LiveFile {
    pub id: Id,
    pub data: Arc<DataFile>,
    deleted: OnceLock<Option<Arc<RoaringTreemap>>>,
}

impl LiveFile {
    pub fn new(data: Arc<DataFile>) -> Self {
        Self { id: id_of(format!("{} {} {}", data.size, data.rows, data.url)), data, deleted: OnceLock::new() }
    }

    /// Returns `None` until [`State::load_deletes`] has been called for the file.
    pub fn is_deleted(&self, position: u64) -> Option<bool> {
        Some(self.deleted.get()?.as_ref().is_some_and(|deleted| deleted.contains(position)))
    }

    pub fn member(&self) -> Member {
        Member { id: self.id, rows: self.data.rows, sequence: self.data.sequence_number, ..Member::default() }
    }
}

pub struct State {
    pub(in crate::index) id: Id,
    pub(in crate::index) io: TableIo,
    /// The files that have rows, sorted by ID.
    pub(in crate::index) files: Vec<LiveFile>,
    pub(in crate::index) used_ms: AtomicU64,
    /// Why no index can serve this state.
    pub(in crate::index) obstacle: Option<&'static str>,
    scan: Scan,
}

impl State {
    pub(in crate::index) fn load(version: &Version, is_canceled: IsCanceled<'_>) -> Result<Self, Failure> {
        let Version { objects, metadata, .. } = version;
        objects.stores.require_client_planning(metadata.location()).map_err(|cause| objects.failure(&cause))?;
        let mut scan = Scan::open(objects, metadata.clone(), version.snapshot, is_canceled)?;
        scan.add_staged(&version.staged);
        let files = objects.wait(is_canceled, scan.all_files())?;
        let mut files: Vec<_> = files.into_iter().filter(|file| file.rows > 0).map(LiveFile::new).collect();
        files.sort_unstable_by_key(|file| file.id);
        if !scan.has_delete_files() {
            files.iter_mut().for_each(|file| file.deleted = None.into());
        }
        let obstacle = match files.windows(2).any(|pair| pair[0].id == pair[1].id) {
            true => Some("the Iceberg table lists a data file twice"),
            false => metadata.uuid().is_nil().then_some("the Iceberg table has no UUID"),
        };
        Ok(Self { id: version.id(), io: objects.table(metadata), files, used_ms: now_ms().into(), obstacle, scan })
    }

    pub(in crate::index) fn number_of(&self, id: Id) -> Option<usize> {
        self.files.binary_search_by_key(&id, |file| file.id).ok()
    }

    pub(in crate::index) fn load_deletes(
        &self,
        numbers: impl Iterator<Item = usize>,
        is_canceled: IsCanceled<'_>,
    ) -> Result<()> {
        let missing = numbers.map(|number| &self.files[number]).filter(|file| file.deleted.get().is_none());
        let loads = stream::iter(missing).map(Ok::<_, Error>).try_for_each_concurrent(REQUESTS_MAX, |file| async {
            base::check(is_canceled)?;
            let deleted = self.scan.deleted_rows(&file.data).await?;
            file.deleted.get_or_init(|| deleted);
            Ok(())
        });
        base::wait(&self.io.objects, is_canceled, loads)
    }
}
