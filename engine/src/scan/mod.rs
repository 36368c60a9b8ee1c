//! Reads Iceberg tables. This module chooses the files and applies deletes, and DuckDB decodes the Parquet.
//!
//! [`rewrite`] replaces each table in a query with `coldfront_scan`. When DuckDB starts that scan, it passes the filters that
//! it has derived, including those from joins and from a top-N. Manifests and files are pruned by these filters, and the
//! remaining files are fetched ahead of DuckDB. Unknown statistics never prune a file.

mod aggregate;
mod aliases;
pub mod changed_times;
mod cursor;
mod data_file;
mod decoded;
mod decoding;
mod deferral;
mod delete_files;
mod deletes;
pub mod fetcher;
mod file;
mod manifest;
mod prewarm;
mod probe;
mod pruning;
mod read_ahead;
mod sample;
mod schema;
mod snapshot;
mod statistics;
mod steps;
pub mod timeline;
mod whole_files;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, OnceLock};

use coldfront_core::frame::Failure;
use coldfront_core::lake_names::{self, NO_SNAPSHOT, TableUse};
use coldfront_core::sqlstate;
use coldfront_lake::commit::rebase::conflict;
use coldfront_lake::metadata::{FullSchema, NewFile, columns, late_values};
use iceberg::spec::{NestedFieldRef, TableMetadata};
use roaring::RoaringTreemap;
use tokio::sync::OnceCell;

use crate::admission::Meter;
use crate::cache::Key;
use crate::duckdb::file_system::Caller;
use crate::duckdb::table_scan::{
    Aggregate, Column, Deferral, DeferredColumn, FileCursor, Filter, Reduction, RegisteredScan, Scalar, TableScan,
    Target,
};
use crate::error::{self, failure};
use crate::storage::{Counters, Footer, Objects, TableIo};
use aliases::Aliases;
use cursor::Cursor;
pub use data_file::DataFile;
pub use decoded::column_key;
use delete_files::DeleteIndex;
pub use deletes::LiveRows;
use deletes::SharedGroup;
use fetcher::{Fetcher, PageReader};
use manifest::{DataFiles, DataManifest};
pub use probe::{Probe, read_centroids};
use pruning::Predicates;
pub use pruning::comparable_field;
pub use sample::Sample;
use schema::FieldIds;
use snapshot::Snapshot;
pub use statistics::scalar;
pub use whole_files::WholeFiles;

/// One step of a scan has at most this many requests in flight.
pub const REQUESTS_MAX: usize = 64;

/// Rows that are deleted in PostgreSQL but not yet in the lake, by data file.
pub type Tombstones = HashMap<String, Arc<RoaringTreemap>>;

/// One snapshot of a table, read with the table's current schema.
pub struct Scan {
    io: TableIo,
    metadata: Arc<TableMetadata>,
    snapshot: Arc<Snapshot>,
    /// The columns whose values the snapshot lacks, so that they must not be read.
    unknown_columns: Vec<NestedFieldRef>,
    pub tombstones: Tombstones,
    pub ignores_delete_files: bool,
    /// Files that the session has written, and that no snapshot has yet.
    staged: Vec<Arc<DataFile>>,
    /// If this is set, the scan only looks for such files, and returns no rows.
    pub whole_files: Option<WholeFiles>,
    /// If this is set, the scan may skip the rows of other clusters.
    pub probe: Option<Probe>,
    pub sample: Option<Sample>,
    /// If this is set, the scan reports the rows that it is about to read, and may be told to stop.
    pub meter: Option<Arc<Meter>>,
    /// If this is set, the scan may leave columns to it, which it reads only for the rows that pass a limit or a filter.
    pub page_reader: Option<Arc<dyn PageReader>>,
    /// The columns as DuckDB sees them. Their names depend on all tables of the query, so [`rewrite`] sets them last.
    columns: OnceLock<Vec<Column>>,
    field_ids: OnceLock<FieldIds>,
    delete_index: OnceCell<DeleteIndex>,
    delete_groups: Mutex<HashMap<Key, SharedGroup>>,
}

/// A query whose tables have been replaced by scans. It must exist until DuckDB has started the query.
pub struct Rewritten {
    pub sql: String,
    /// This is None if the query reads no table.
    pub counters: Option<Arc<Counters>>,
    _scans: Vec<RegisteredScan>,
}

/// Replaces each lake table in a query with the scan that `open` returns for it.
pub fn rewrite(sql: &str, mut open: impl FnMut(&TableUse) -> Result<Scan, Failure>) -> Result<Rewritten, Failure> {
    let (mut counters, mut scans) = (None::<Arc<Counters>>, Vec::new());
    let (mut aliases, mut opened) = (Aliases::default(), Vec::new());
    let sql = lake_names::replace(sql, |table| {
        let mut scan = open(table)?;
        let objects = &scan.io.objects;
        objects.stores.require_client_planning(scan.metadata.location()).map_err(|cause| objects.failure(&cause))?;
        let shared = counters.get_or_insert_default();
        shared.add(&scan.io.counters);
        scan.io.counters = shared.clone();
        aliases.add_table(&scan.metadata);
        let scan = Arc::new(scan);
        opened.push(scan.clone());
        let registered = RegisteredScan::new(scan);
        let source = registered.sql();
        scans.push(registered);
        Ok::<_, Failure>(source)
    })?;
    for scan in opened {
        scan.columns.get_or_init(|| schema::columns(&scan.metadata, &aliases));
    }
    Ok(Rewritten { sql: aliases.apply(sql), counters, _scans: scans })
}

fn unresolved_conflict() -> Failure {
    let message = "another program and a transaction changed the same rows of a table without a key";
    Failure {
        detail: Some("The table may have two versions of such a row, or one that was deleted.".into()),
        hint: Some("An administrator finds the rows and the remedy in coldfront.check().".into()),
        ..failure(sqlstate::NOT_IN_PREREQUISITE_STATE, message)
    }
}

impl Scan {
    /// Reads the manifest list of a snapshot, or of the current one.
    pub fn open(
        objects: &Arc<Objects>,
        metadata: Arc<TableMetadata>,
        snapshot_id: Option<i64>,
        is_canceled: &dyn Fn() -> bool,
    ) -> Result<Self, Failure> {
        let io = objects.table(&metadata);
        let mut unknown_columns = Vec::new();
        let snapshot = match snapshot_id.or(metadata.current_snapshot_id()).filter(|id| *id != NO_SNAPSHOT) {
            Some(id) => {
                let expired = || failure(sqlstate::SNAPSHOT_TOO_OLD, format!("Iceberg snapshot {id} no longer exists"));
                let found = objects.wait(is_canceled, timeline::snapshot(&io, &metadata, id))?;
                let found = found.ok_or_else(expired)?;
                if conflict::is_unresolved(&metadata, &found) {
                    return Err(unresolved_conflict());
                }
                let snapshot = objects.wait(is_canceled, Snapshot::load(&io, &metadata, found.manifest_list()))?;
                if snapshot.rows > 0 && Some(id) != metadata.current_snapshot_id() {
                    unknown_columns = late_values::unknown_in(&metadata, &found);
                }
                snapshot
            }
            None => Arc::default(),
        };
        Ok(Self {
            io,
            columns: OnceLock::new(),
            metadata,
            snapshot,
            unknown_columns,
            tombstones: Tombstones::new(),
            ignores_delete_files: false,
            staged: Vec::new(),
            whole_files: None,
            probe: None,
            sample: None,
            meter: None,
            page_reader: None,
            field_ids: OnceLock::new(),
            delete_index: OnceCell::new(),
            delete_groups: Mutex::default(),
        })
    }

    pub fn add_staged(&mut self, files: &[NewFile]) {
        self.staged.extend(files.iter().map(|new| Arc::new(DataFile::staged(&self.metadata, new))));
    }

    /// Returns the identities of the manifests that list data files.
    pub fn manifest_keys(&self) -> impl Iterator<Item = Key> {
        self.snapshot.data_manifests.iter().map(|data| data.manifest.key)
    }

    /// Returns the files of the chosen manifests, each with the key of its manifest, and the staged files, which have none.
    pub async fn files_of(
        &self,
        is_chosen: impl Fn(Key) -> bool,
    ) -> coldfront_lake::Result<Vec<(Option<Key>, Arc<DataFile>)>> {
        let mut found: Vec<_> = self.staged.iter().map(|file| (None, file.clone())).collect();
        let add = |data: &DataManifest, files: &DataFiles| {
            found.extend(files.iter().map(|file| (Some(data.manifest.key), file.clone())));
        };
        self.snapshot.visit(&self.io, |data| is_chosen(data.manifest.key), add).await?;
        Ok(found)
    }

    pub fn has_delete_files(&self) -> bool {
        !self.snapshot.delete_manifests.is_empty()
    }

    /// Returns the data files that may contain rows that pass the predicates.
    async fn data_files(&self, predicates: &Predicates) -> coldfront_lake::Result<Vec<Arc<DataFile>>> {
        let mut files = self.snapshot.data_files(&self.io, predicates).await?;
        files.extend(self.staged.iter().filter(|file| predicates.may_match_file(file, &[])).cloned());
        if let Some(probe) = &self.probe {
            files.retain(|file| probe.needs_file(file));
        }
        self.sample.iter().for_each(|sample| sample.choose(&mut files, &self.metadata.full_schema()));
        Ok(files)
    }

    fn refuse_unknown_columns(&self, is_read: impl Fn(i32) -> bool) -> Result<(), String> {
        let Some(field) = self.unknown_columns.iter().find(|field| is_read(field.id)) else { return Ok(()) };
        let name = columns::name_of(field);
        let message =
            format!("column \"{name}\" was converted or computed after this snapshot, which lacks its values");
        let hint = "Use a later snapshot, or leave the column out. A rollback requires dropping it first. An administrator \
                    can read the former columns through coldfront.query().";
        Err(error::embed(&Failure { hint: Some(hint.into()), ..failure(sqlstate::FEATURE_NOT_SUPPORTED, message) }))
    }

    /// Returns, for each leaf column of a file, the ID of the top-level column that contains it.
    fn leaf_ids(&self, footer: &Footer) -> Vec<Option<i32>> {
        footer.columns.iter().map(|(id, name)| id.or_else(|| self.field_id(None, name))).collect()
    }
}

impl TableScan for Scan {
    fn columns(&self) -> &[Column] {
        self.columns.get_or_init(|| schema::columns(&self.metadata, &Aliases::default()))
    }

    fn estimated_rows(&self) -> u64 {
        self.snapshot.rows + self.staged.iter().map(|file| file.rows).sum::<u64>()
    }

    fn field_id(&self, parent: Option<i32>, name: &str) -> Option<i32> {
        self.field_ids.get_or_init(|| FieldIds::of(&self.metadata)).get(parent, name)
    }

    fn aggregate(
        &self,
        caller: Caller<'_>,
        filters: Vec<(Target, Filter)>,
        aggregates: &[Aggregate<'_>],
    ) -> Result<Option<Vec<Option<Scalar>>>, String> {
        let predicates = Predicates::new(&self.metadata, filters);
        if let Some(files) = &self.whole_files {
            self.io.objects.wait_for(caller, files.find(self, &predicates))?;
            return Ok(Some(vec![None; aggregates.len()]));
        }
        if self.probe.is_some() || !self.unknown_columns.is_empty() {
            return Ok(None);
        }
        self.io.objects.wait_for(caller, self.aggregate_metadata(&predicates, aggregates))
    }

    fn can_defer(&self, DeferredColumn { column, is_text, .. }: DeferredColumn, reduction: Reduction) -> bool {
        let schema = self.metadata.full_schema();
        let kind = &schema.as_struct().fields()[column].field_type;
        // A sample has few row groups, and needs most of their pages.
        self.page_reader.is_some()
            && self.sample.is_none()
            && deferral::is_candidate(kind, is_text, reduction, self.estimated_rows())
    }

    fn deferral(&self, reduction: Reduction) -> Arc<dyn Deferral> {
        Arc::new(Fetcher::new(self.io.objects.clone(), reduction))
    }

    fn start(
        self: Arc<Self>,
        caller: Caller<'_>,
        filters: Vec<(Target, Filter)>,
        columns: &[usize],
    ) -> Result<Box<dyn FileCursor>, String> {
        let predicates = Predicates::new(&self.metadata, filters);
        let files = match self.whole_files {
            Some(_) => Vec::new(),
            None => self.io.objects.wait_for(caller, self.data_files(&predicates))?,
        };
        let schema = self.metadata.full_schema();
        let fields = schema.as_struct().fields();
        let field_ids: Vec<_> = columns.iter().map(|position| fields[*position].id).collect();
        self.refuse_unknown_columns(|id| field_ids.contains(&id))?;
        // If it is certain that the scan is large, the statement learns that before it has done any work.
        let is_metered = predicates.columns.is_empty() && self.probe.is_none();
        if let Some(meter) = self.meter.as_ref().filter(|_| is_metered) {
            meter.add(files.iter().map(|file| file.rows).sum())?;
        }
        Ok(Box::new(Cursor::new(self, predicates, field_ids, files, is_metered)))
    }
}
