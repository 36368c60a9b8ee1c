//! A DuckDB transaction's view of the embedded lake, and its uncommitted changes.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, MutexGuard, PoisonError};

use coldfront_core::frame::{MetadataLocation, Moved};
use coldfront_core::ident::TableRef;
use coldfront_core::lake_names;
use coldfront_lake::embedded::Written;
use iceberg::spec::TableMetadata;

use super::{Catalog, Refusal, names};

/// The transactions of one instance.
#[derive(Default)]
pub struct Leases {
    open: HashMap<u32, State>,
    /// Numbers are reused, so that DuckDB does not accumulate namespaces.
    free: Vec<u32>,
}

/// One transaction's view.
#[derive(Default)]
pub struct State {
    /// The metadata location of each table, as supplied by the backend.
    pub tables: HashMap<TableRef, String>,
    /// The tables that it has created but not yet committed.
    pub staged: HashMap<TableRef, TableMetadata>,
    /// The metadata changes of its commit, in order.
    pub moved: Vec<Moved>,
    /// The snapshots that its commit wrote.
    pub written: Vec<Written>,
    /// Files that the commit moved or rewrote, whose new names the staging journal does not have.
    pub flattened: Vec<String>,
}

impl Leases {
    pub fn get(&mut self, number: u32) -> Option<&mut State> {
        self.open.get_mut(&number)
    }
}

/// A transaction's registration with the catalog, which lasts until the transaction ends.
pub struct Lease {
    catalog: Arc<Catalog>,
    number: u32,
}

impl Lease {
    pub fn new(catalog: Arc<Catalog>) -> Self {
        let mut leases = catalog.leases();
        let number = leases.free.pop().unwrap_or_else(|| u32::try_from(leases.open.len()).unwrap_or(u32::MAX));
        leases.open.insert(number, State::default());
        drop(leases);
        Self { catalog, number }
    }

    /// Updates the metadata locations. Tables that DuckDB has already loaded are not affected.
    pub fn tell(&self, places: Vec<MetadataLocation>) {
        if let Some(state) = self.catalog.leases().get(self.number) {
            state.tables.extend(places.into_iter().map(|place| (place.table, place.metadata)));
        }
    }

    /// Returns a table's metadata location, if the backend has supplied it.
    pub fn place(&self, table: &TableRef) -> Option<String> {
        self.catalog.leases().get(self.number)?.tables.get(table).cloned()
    }

    /// Rewrites a statement to use this transaction's namespaces.
    pub fn sql(&self, sql: &str) -> String {
        lake_names::rename(sql, &mut |namespace, _| names::with_number(namespace, self.number))
    }

    /// The name of a table in this transaction.
    pub fn table(&self, table: &TableRef) -> TableRef {
        TableRef::new(names::with_number(&table.namespace, self.number), &table.name)
    }

    /// Syncs all files of the commit to disk, and returns the prepared commit.
    pub fn finish(&self) -> Result<Prepared, Refusal> {
        let take = |state: &mut State| (std::mem::take(&mut state.written), std::mem::take(&mut state.moved));
        let (written, moved) = self.catalog.leases().get(self.number).map(take).unwrap_or_default();
        let metadata = moved.iter().filter_map(|moved| moved.to.clone());
        let synced = self.catalog.files.sync_commit(&written, metadata);
        let files = synced.inspect_err(|_| self.catalog.forget(&moved))?;
        if let Some(state) = self.catalog.leases().get(self.number) {
            state.flattened.clear();
        }
        Ok(Prepared { catalog: self.catalog.clone(), files, moved })
    }
}

impl Drop for Lease {
    /// Removes the files of any commit that was not handed to PostgreSQL, since it can never take effect.
    fn drop(&mut self) {
        let mut leases = self.catalog.leases();
        let state = leases.open.remove(&self.number).unwrap_or_default();
        leases.free.push(self.number);
        drop(leases);
        self.catalog.forget(&state.moved);
        state.flattened.iter().for_each(|file| self.catalog.files.forget(file));
        for metadata in state.staged.values() {
            self.catalog.files.remove_empty_table(metadata.location());
        }
    }
}

/// A commit that awaits PostgreSQL's outcome. If that is never reported, all files are kept.
pub struct Prepared {
    catalog: Arc<Catalog>,
    pub moved: Vec<Moved>,
    /// Everything that was written.
    files: BTreeSet<String>,
}

impl Prepared {
    /// Removes the files that PostgreSQL's commit or rollback has made obsolete.
    pub fn settle(self, committed: bool) {
        if !committed {
            self.files.iter().for_each(|file| self.catalog.files.forget(file));
            return;
        }
        for Moved { from, purge, .. } in self.moved {
            if let (Some(from), true) = (from, purge) {
                self.catalog.purge(&from);
            }
        }
    }
}

impl Catalog {
    /// Removes the metadata files of a failed commit.
    fn forget(&self, moved: &[Moved]) {
        moved.iter().filter_map(|moved| moved.to.as_ref()).for_each(|file| self.files.forget(file));
    }

    pub fn leases(&self) -> MutexGuard<'_, Leases> {
        self.leases.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
