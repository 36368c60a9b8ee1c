//! Lake transactions. A transaction is the state in which it first saw each table, plus a list of changes.
//!
//! Each statement that changes rows adds a real Iceberg snapshot whose manifests are held in memory, so a scan reads
//! uncommitted rows like any others. Rolling back to a savepoint shortens the list, and COMMIT publishes all snapshots
//! together. Nothing in this module runs SQL.

mod changes;
mod commit;
mod copy_on_write;
mod embedded;
mod hidden_columns;
mod layout;
pub mod pending_defaults;
mod restore;
mod rows;
mod schema;
pub mod table_bucket;
mod tables;
mod vectors;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use coldfront_core::file_stamp::Stamp;
use coldfront_core::frame::{Failure, MetadataLocation, Source};
use coldfront_core::ident::TableRef;
use coldfront_lake::catalog::TableId;
use coldfront_lake::metadata::unknown;
use iceberg::TableUpdate;
use iceberg::spec::TableMetadata;

use crate::error;
use crate::instance::Instance;
use crate::instance::view::require_current;
use crate::publish::change;
use crate::request::IsCanceled;
use crate::runtime;
use crate::staging::Staging;
use changes::{Change, ChangeList};
pub use commit::Prepared;
pub use hidden_columns::layout_base;
pub use layout::{partition_by, sort_all_by, sort_by};
pub use rows::{DataWriter, RowChange};
pub use schema::{alter_schema, past_values};

/// Dropping a transaction rolls it back.
pub struct LakeTransaction {
    pub instance: Arc<Instance>,
    /// The state of each table, as the client last reported it.
    locations: HashMap<TableRef, Source>,
    changes: ChangeList,
    pub staging: Arc<Staging>,
    /// The stamp of new data files.
    pub stamp: Option<Stamp>,
    /// The tables whose creation was staged in the catalog, with their locations.
    new_tables: Vec<(TableRef, String)>,
    /// For each delete file that was written for a table that wants none, the path of its data file.
    interim_deletes: HashMap<String, String>,
    /// The tables whose files must all get the defaults of their columns before the commit.
    unfilled: HashSet<TableRef>,
}

impl LakeTransaction {
    pub fn new(instance: Arc<Instance>) -> Self {
        let staging = Staging::new(instance.clone());
        let (locations, changes, new_tables, interim_deletes, unfilled) = Default::default();
        Self { instance, locations, changes, staging, stamp: None, new_tables, interim_deletes, unfilled }
    }

    /// Records metadata locations. Tables that the transaction has already seen keep their state.
    pub fn set_locations(&mut self, locations: Vec<MetadataLocation>) {
        self.locations.extend(locations.into_iter().map(|location| (location.table, location.metadata)));
    }

    /// Returns a table with the transaction's changes. The first call fixes the state on which they are based.
    pub fn table(&mut self, table: &TableRef, is_canceled: IsCanceled<'_>) -> Result<Arc<TableMetadata>, Failure> {
        let metadata = self.peek(table, is_canceled)?;
        if self.changes.state(table).is_none() {
            self.changes.pin(table, metadata.clone());
        }
        Ok(metadata)
    }

    /// Works like [`Self::table`], but does not fix the table's state.
    pub fn peek(&self, table: &TableRef, is_canceled: IsCanceled<'_>) -> Result<Arc<TableMetadata>, Failure> {
        match self.changes.state(table) {
            Some(state) => state.ok_or_else(|| error::no_table(table)),
            None => self.instance.table_metadata(table, self.locations.get(table), is_canceled),
        }
    }

    /// Returns the state that a table had at a savepoint, or `None` if the transaction has not seen the table.
    pub fn table_at(&self, table: &TableRef, savepoint: usize) -> Result<Option<Arc<TableMetadata>>, Failure> {
        let count = |change: &Change| match change {
            Change::Update { table: changed, updates, .. } if changed == table => updates.len(),
            _ => 0,
        };
        let later: usize = self.changes.all().iter().skip(savepoint).map(count).sum();
        match self.changes.change_of(table) {
            Some(change) if later > 0 => {
                let earlier = &change.updates[..change.updates.len().saturating_sub(later)];
                Ok(Some(change::apply(table, &change.base, earlier.to_vec())?.0))
            }
            _ => self.changes.state(table).map(|state| state.ok_or_else(|| error::no_table(table))).transpose(),
        }
    }

    /// Returns a table's sequence number, without the transaction's changes, if the transaction has seen the table.
    pub fn sequence_number(&self, table: &TableRef) -> Option<i64> {
        let base = self.changes.change_of(table).map(|change| change.base.clone());
        Some(base.or_else(|| self.changes.state(table)?)?.last_sequence_number())
    }

    /// Makes a read-only transaction see a table in the given state.
    pub fn pin(&mut self, table: &TableRef, metadata: Arc<TableMetadata>) {
        self.changes.pin(table, metadata);
    }

    /// Forgets the state in which a table was read, unless the transaction has changed the table.
    pub fn unpin(&mut self, table: &TableRef) {
        self.changes.unpin(table);
    }

    /// Changes a table's schema, partitioning, sort order or properties.
    pub fn update(&mut self, table: &TableRef, updates: Vec<TableUpdate>) -> Result<(), Failure> {
        let metadata = self.changes.state(table).flatten().ok_or_else(|| error::no_table(table))?;
        require_current(table, &metadata)?;
        if updates.iter().any(changes_definition) {
            let checked = unknown::check_definition(&id(table).to_string(), &metadata);
            checked.map_err(|error| self.instance.objects.failure(&error))?;
        }
        let (current, updates) = self.apply(table, &metadata, updates)?;
        self.changes.push(Change::Update { table: table.clone(), updates, files: Vec::new() }, Some(current));
        Ok(())
    }

    /// Returns the current position in the list of changes.
    pub fn savepoint(&self) -> usize {
        self.changes.all().len()
    }

    /// Forgets the changes after a savepoint. Their files remain until [`Self::remove_garbage`].
    pub fn roll_back_to(&mut self, savepoint: usize) -> Result<(), Failure> {
        self.changes.truncate(savepoint)
    }

    /// Removes the files and staged tables that no change needs, except for the files of these staged inputs.
    pub fn remove_garbage(&mut self, inputs: &[u64]) {
        let needed: HashSet<&str> = self.changes.all().iter().flat_map(Change::files).map(String::as_str).collect();
        self.staging.retain(|url, input| needed.contains(url) || input.is_some_and(|input| inputs.contains(&input)));
        let creates = |change: &Change, location: &str| matches!(change, Change::Create { metadata, .. } if metadata.location() == location);
        for (table, location) in std::mem::take(&mut self.new_tables) {
            match self.changes.all().iter().any(|change| creates(change, &location)) {
                true => self.new_tables.push((table, location)),
                false => self.abandon_creation(&table, &location),
            }
        }
    }

    fn abandon_creation(&self, table: &TableRef, location: &str) {
        let Some(lake) = self.instance.catalog() else { return };
        match lake.embedded() {
            Some(catalog) => catalog.files.remove_empty_table(location),
            None => runtime::handle().block_on(lake.catalog().abandon_creation(&id(table))),
        }
    }
}

impl Drop for LakeTransaction {
    fn drop(&mut self) {
        self.staging.roll_back();
        self.new_tables.iter().for_each(|(table, location)| self.abandon_creation(table, location));
    }
}

fn changes_definition(update: &TableUpdate) -> bool {
    use TableUpdate::*;
    matches!(update, AddSchema { .. } | AddSpec { .. } | AddSortOrder { .. } | RemoveSchemas { .. })
}

fn id(table: &TableRef) -> TableId {
    TableId::new(&table.namespace, &table.name)
}
