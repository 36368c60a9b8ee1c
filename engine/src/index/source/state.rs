//! The data files of one state of a table, which all sessions and indexes share.

use std::collections::HashMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use coldfront_core::frame::Failure;
use coldfront_core::lake_names::NO_SNAPSHOT;
use coldfront_lake::metadata::NewFile;
use coldfront_lake::metadata::hidden;
use futures::{StreamExt, TryStreamExt, stream};
use iceberg::spec::TableMetadata;
use roaring::RoaringTreemap;

use super::files::{Bounds, Files};
use crate::index::base::{self, Error, Id, Result, id_of, lock, now_ms};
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
        let columns = (metadata.current_schema_id(), metadata.properties().get(hidden::PROPERTY));
        id_of(format!("{:?}", (access, columns, snapshot, list, staged)))
    }
}

pub struct State {
    pub(in crate::index) id: Id,
    pub(in crate::index) io: TableIo,
    pub(in crate::index) metadata: Arc<TableMetadata>,
    /// The files that have rows.
    pub(in crate::index) files: Files,
    pub(in crate::index) rows: u64,
    pub(in crate::index) bytes: u64,
    pub(in crate::index) used_ms: AtomicU64,
    /// Why no index can serve this state.
    pub(in crate::index) obstacle: Option<&'static str>,
    scan: Scan,
    /// The deleted rows of the files whose deletes have been loaded, by their numbers.
    deleted: RwLock<HashMap<usize, Option<Arc<RoaringTreemap>>>>,
    bounds: Mutex<HashMap<Id, Option<Bounds>>>,
}

impl State {
    /// Identifies the numbers of the files. A version that is loaded again has the same ID, but may get another base.
    pub fn numbering(&self) -> (Id, u64) {
        (self.id, self.files.shared().0)
    }

    /// An earlier state of the table saves the work for the files that both have.
    pub(in crate::index) fn load(
        version: &Version,
        earlier: Option<&Self>,
        is_canceled: IsCanceled<'_>,
    ) -> Result<Self, Failure> {
        let Version { objects, metadata, .. } = version;
        objects.stores.require_client_planning(metadata.location()).map_err(|cause| objects.failure(&cause))?;
        let mut scan = Scan::open(objects, metadata.clone(), version.snapshot, is_canceled)?;
        scan.add_staged(&version.staged);
        let files = objects.wait(is_canceled, Files::load(&scan, earlier.map(|earlier| &earlier.files)))?;
        let obstacle = match files.has_duplicates {
            true => Some("the Iceberg table lists a data file twice"),
            false => metadata.uuid().is_nil().then_some("the Iceberg table has no UUID"),
        };
        Ok(Self {
            id: version.id(),
            io: objects.table(metadata),
            metadata: metadata.clone(),
            rows: files.rows(),
            bytes: files.bytes(),
            files,
            used_ms: now_ms().into(),
            obstacle,
            scan,
            deleted: RwLock::default(),
            bounds: Mutex::default(),
        })
    }

    pub(in crate::index) fn number_of(&self, id: Id) -> Option<usize> {
        self.files.number_of(id)
    }

    /// Like [`Files::bounds`]. Every session asks for them once in each state.
    pub(in crate::index) fn bounds(&self, index: Id, of_file: impl Fn(&DataFile) -> Option<Bounds>) -> Option<Bounds> {
        lock(&self.bounds).entry(index).or_insert_with(|| self.files.bounds(index, of_file)).clone()
    }

    /// Returns `None` until [`Self::load_deletes`] has been called for the file.
    pub(in crate::index) fn is_deleted(&self, number: usize, position: u64) -> Option<bool> {
        if !self.scan.has_delete_files() {
            return Some(false);
        }
        let all = self.deleted.read().unwrap_or_else(PoisonError::into_inner);
        Some(all.get(&number)?.as_ref().is_some_and(|deleted| deleted.contains(position)))
    }

    /// Like [`Self::is_deleted`], for all rows of a file.
    pub(in crate::index) fn deleted_in(&self, number: usize) -> Option<Option<Arc<RoaringTreemap>>> {
        if !self.scan.has_delete_files() {
            return Some(None);
        }
        self.deleted.read().unwrap_or_else(PoisonError::into_inner).get(&number).cloned()
    }

    pub(in crate::index) fn load_deletes(
        &self,
        numbers: impl Iterator<Item = usize>,
        is_canceled: IsCanceled<'_>,
    ) -> Result<()> {
        let missing = numbers.filter(|number| self.is_deleted(*number, 0).is_none());
        let load = |number: usize| async move {
            base::check(is_canceled)?;
            let deleted = self.scan.deleted_rows(&self.files[number].data).await?;
            self.deleted.write().unwrap_or_else(PoisonError::into_inner).insert(number, deleted);
            Ok(())
        };
        let loads = stream::iter(missing).map(Ok::<_, Error>).try_for_each_concurrent(REQUESTS_MAX, load);
        base::wait(&self.io.objects, is_canceled, loads)
    }
}
