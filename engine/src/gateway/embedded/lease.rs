//! What one DuckDB transaction sees of the embedded lake, and what it has written to it.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, MutexGuard, PoisonError};

use coldfront_core::frame::{Moved, Place};
use coldfront_core::ident::TableRef;
use coldfront_core::lake_names;
use coldfront_lake::embedded::Written;
use iceberg::spec::TableMetadata;

use super::{Catalog, Refusal, names};

/// The transactions of one instance.
#[derive(Default)]
pub struct Leases {
    open: HashMap<u32, State>,
    /// Numbers are used again, so that DuckDB does not get to know ever more namespaces.
    free: Vec<u32>,
}

/// One transaction's view.
#[derive(Default)]
pub struct State {
    /// The metadata file of each table that the transaction was told of.
    pub tables: HashMap<TableRef, String>,
    /// Tables that it creates, as they are before the commit.
    pub staged: HashMap<TableRef, TableMetadata>,
    /// What its commit has written, in order.
    pub moved: Vec<Moved>,
    /// The snapshots of it.
    pub written: Vec<Written>,
    /// Files that the commit moved or rewrote, whose new names the staging journal does not have.
    pub flattened: Vec<String>,
}

impl Leases {
    pub fn get(&mut self, number: u32) -> Option<&mut State> {
        self.open.get_mut(&number)
    }
}

/// A transaction's share of the catalog, from its begin to its end.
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

    /// Where tables are from now on. What DuckDB has read already stays as it was read.
    pub fn tell(&self, places: Vec<Place>) {
        if let Some(state) = self.catalog.leases().get(self.number) {
            state.tables.extend(places.into_iter().map(|place| (place.table, place.metadata)));
        }
    }

    /// The metadata file of a table, if the transaction was told of one.
    pub fn place(&self, table: &TableRef) -> Option<String> {
        self.catalog.leases().get(self.number)?.tables.get(table).cloned()
    }

    /// A statement with the names that belong to this transaction.
    pub fn sql(&self, sql: &str) -> String {
        lake_names::rename(sql, &mut |namespace, _| names::with_number(namespace, self.number))
    }

    /// The name of a table in this transaction.
    pub fn table(&self, table: &TableRef) -> TableRef {
        TableRef::new(names::with_number(&table.namespace, self.number), &table.name)
    }

    /// Waits until everything that the commit wrote is on disk, and hands it over.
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
    /// What nobody took will never count.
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

/// A commit that PostgreSQL has to confirm. If it never does, everything stays: doubt keeps files.
pub struct Prepared {
    catalog: Arc<Catalog>,
    pub moved: Vec<Moved>,
    /// Everything that was written.
    files: BTreeSet<String>,
}

impl Prepared {
    /// Removes what is not needed now that PostgreSQL has committed, or has not.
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
    /// Removes the metadata files of a commit that did not come about.
    fn forget(&self, moved: &[Moved]) {
        moved.iter().filter_map(|moved| moved.to.as_ref()).for_each(|file| self.files.forget(file));
    }

    pub fn leases(&self) -> MutexGuard<'_, Leases> {
        self.leases.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
