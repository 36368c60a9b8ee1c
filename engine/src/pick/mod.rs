//! Chooses the files of a table that can have the rows that a query wants, so that DuckDB reads these and nothing else.
//!
//! For each transaction DuckDB reads a table's metadata and manifests anew, which takes ten times as long as a row by its key.
//! Here they are kept by their names, under which they never change, and the catalog is asked for the table's head alone.
//! All of this is a short cut: where something is unusual, slow or missing, DuckDB reads the table itself.

mod content;
mod kept;
pub mod source;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use coldfront_core::frame::Storage;
use coldfront_core::ident::TableRef;
use coldfront_core::pick::Pick;
use coldfront_lake::read::{Cache, Reader};
use coldfront_lake::store::Stores;
use iceberg::spec::TableMetadata;
use serde::Deserialize;

use crate::gateway::Registration;
use crate::gateway::client::{self, Head};
use content::Content;
use kept::Kept;
use source::Source;

/// How long a query waits for what is to be read first. DuckDB takes over then, and can be interrupted.
const PATIENCE: Duration = Duration::from_millis(500);
/// Bytes of metadata and of file lists that are kept, each as they are in the store or, of the latter, in memory.
const KEPT_MAX_BYTES: usize = 32 * 1024 * 1024;
/// Files that are worth it: DuckDB prepares long statements slowly.
const FILES_MAX: usize = 100;

/// The tables of one lake.
pub struct Picker {
    reader: Reader,
    /// By table, or by metadata file.
    tables: Kept<String, Told>,
    /// By manifest list.
    contents: Kept<String, Content>,
    manifests: Kept<String, content::Part>,
    /// Data files that DuckDB can read without their table.
    proven: Kept<String, ()>,
    /// One at a time is read, so that many queries at once do not read the same.
    reading: tokio::sync::Mutex<()>,
}

/// What is known of a table.
struct Told {
    /// None in the embedded lake.
    head: Option<Head>,
    metadata: Arc<TableMetadata>,
}

/// The states of tables that a transaction reads by this way.
pub type Pinned = HashMap<TableRef, Arc<TableMetadata>>;

/// What a query reads in place of its table.
pub struct Picked {
    pub source: Source,
    pub files: u64,
    /// Those of them that [`source::incomplete_files`] has to be asked about before.
    pub unproven: Vec<String>,
    pub metadata: Arc<TableMetadata>,
}

/// The answer to loading a table.
#[derive(Deserialize)]
struct Answer {
    metadata: TableMetadata,
}

impl Picker {
    /// None where the catalog hands out credentials for each table, which DuckDB then knows by the table only.
    pub fn new(stores: Arc<Stores>) -> Option<Arc<Self>> {
        if matches!(stores.lake.storage, Some(Storage::Vended { .. })) {
            return None;
        }
        Some(Arc::new(Self {
            reader: Reader::new(stores, Arc::new(Cache::default())),
            tables: Kept::new(KEPT_MAX_BYTES),
            contents: Kept::new(KEPT_MAX_BYTES),
            manifests: Kept::new(KEPT_MAX_BYTES),
            proven: Kept::new(KEPT_MAX_BYTES),
            reading: tokio::sync::Mutex::default(),
        }))
    }

    /// What `sql` may read in place of its table. `place` is the table's metadata file, where the lake is the embedded one.
    pub fn pick(
        self: &Arc<Self>,
        catalog: &Registration,
        (pick, sql): (&Pick, &str),
        place: Option<String>,
        pinned: &Pinned,
    ) -> Option<Picked> {
        let metadata = match pinned.get(&pick.table) {
            Some(metadata) => metadata.clone(),
            None => self.metadata(catalog, &pick.table, place)?,
        };
        // DuckDB is told why.
        catalog.refuse_other(&pick.table, &metadata.uuid().to_string()).ok()?;
        let snapshot = match pick.snapshot {
            Some(id) => Some(metadata.snapshot_by_id(id)?),
            None => metadata.current_snapshot(),
        };
        let content = match snapshot {
            Some(snapshot) => self.content(catalog, &metadata, snapshot.snapshot_id(), snapshot.manifest_list())?,
            None => Arc::default(),
        };
        let chosen = content.choose(metadata.current_schema(), &pick.keys)?;
        if chosen.files.len() > FILES_MAX || chosen.deletes.len() > FILES_MAX {
            return None;
        }
        let source = source::of(&metadata, &chosen, sql)?;
        let unproven = chosen.files.iter().filter(|path| self.proven.get(**path).is_none());
        let unproven = unproven.map(|path| (*path).to_owned()).collect();
        Some(Picked { source, files: chosen.files.len() as u64, unproven, metadata })
    }

    pub fn prove(&self, files: Vec<String>) {
        for path in files {
            let bytes = path.len();
            self.proven.keep(path, Arc::new(()), bytes);
        }
    }

    /// The newest state of a table.
    fn metadata(&self, catalog: &Registration, table: &TableRef, place: Option<String>) -> Option<Arc<TableMetadata>> {
        if let Some(embedded) = catalog.embedded() {
            let place = place?;
            if let Some(told) = self.tables.get(&place) {
                return Some(told.metadata.clone());
            }
            let text = embedded.metadata(&place).ok()?;
            let metadata: Arc<TableMetadata> = Arc::new(serde_json::from_slice(&text).ok()?);
            self.tables.keep(place, Arc::new(Told { head: None, metadata: metadata.clone() }), text.len());
            return Some(metadata);
        }
        let (namespace, name) = ([table.namespace.as_str()], table.name.as_str());
        let told = self.tables.get(&table.to_string());
        let known = told.as_ref().and_then(|told| told.head.as_ref());
        let head = client::newest_within(catalog, &namespace, name, known, PATIENCE)?;
        if let Some(told) = told.filter(|told| told.head.as_ref().is_some_and(|known| known.answer == head.answer)) {
            return Some(told.metadata.clone());
        }
        let metadata = Arc::new(serde_json::from_slice::<Answer>(&head.answer).ok()?.metadata);
        let bytes = head.answer.len();
        self.tables.keep(table.to_string(), Arc::new(Told { head: Some(head), metadata: metadata.clone() }), bytes);
        Some(metadata)
    }

    /// The files of a snapshot. What takes longer than a query waits is there for the next one.
    fn content(
        self: &Arc<Self>,
        catalog: &Registration,
        metadata: &Arc<TableMetadata>,
        snapshot: i64,
        list: &str,
    ) -> Option<Arc<Content>> {
        if let Some(content) = self.contents.get(list) {
            return Some(content);
        }
        let (picker, metadata) = (self.clone(), metadata.clone());
        let read = catalog.wait_for(PATIENCE, async move { picker.read(&metadata, snapshot).await })?;
        read.inspect_err(|error| tracing::debug!(%error, "cannot choose the files of a table")).ok()
    }

    async fn read(&self, metadata: &TableMetadata, snapshot: i64) -> coldfront_lake::Result<Arc<Content>> {
        let Some(snapshot) = metadata.snapshot_by_id(snapshot) else { return Ok(Arc::default()) };
        let _reading = self.reading.lock().await;
        if let Some(content) = self.contents.get(snapshot.manifest_list()) {
            return Ok(content);
        }
        let mut parts = Vec::new();
        for manifest in self.reader.manifests(metadata, snapshot).await? {
            let part = match self.manifests.get(&manifest.manifest_path) {
                Some(part) => part,
                None => {
                    let part = Arc::new(content::Part::of(self.reader.manifest(&manifest).await?));
                    self.manifests.keep(manifest.manifest_path.clone(), part.clone(), part.bytes());
                    part
                }
            };
            parts.push(part);
        }
        let bytes = size_of::<Content>() + parts.len() * size_of::<Arc<content::Part>>();
        let content = Arc::new(Content(parts));
        self.contents.keep(snapshot.manifest_list().to_owned(), content.clone(), bytes);
        Ok(content)
    }
}
