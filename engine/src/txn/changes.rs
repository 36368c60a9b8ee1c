//! The list of a transaction's changes, and the state of each table that results from it.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use coldfront_core::frame::Failure;
use coldfront_core::ident::TableRef;
use iceberg::TableUpdate;
use iceberg::spec::TableMetadata;
use serde_json::Value;

use crate::catalog::change::{CatalogChange, Effect, View};
use crate::publish::change::{self, TableChange};

pub enum Change {
    /// `updates` are those that make a REST catalog create a table with this metadata.
    Create {
        table: TableRef,
        metadata: Arc<TableMetadata>,
        updates: Vec<Value>,
    },
    /// `files` are the new data files, delete files and manifests to which the updates refer.
    Update {
        table: TableRef,
        updates: Vec<TableUpdate>,
        files: Vec<String>,
    },
    /// `is_new` means that the same transaction created the table, so the catalog does not have it.
    Drop {
        table: TableRef,
        purge: bool,
        is_new: bool,
    },
    Catalog(CatalogChange),
}

impl Change {
    pub fn files(&self) -> &[String] {
        match self {
            Self::Update { files, .. } => files,
            _ => &[],
        }
    }
}

#[derive(Default)]
pub struct ChangeList {
    pinned: HashMap<TableRef, Arc<TableMetadata>>,
    changes: Vec<Change>,
    /// The net effect of the changes on each table. It is `None` if the name was dropped or renamed.
    tables: HashMap<TableRef, Option<TableChange>>,
}

impl ChangeList {
    pub fn all(&self) -> &[Change] {
        &self.changes
    }

    pub fn pin(&mut self, table: &TableRef, metadata: Arc<TableMetadata>) {
        self.pinned.insert(table.clone(), metadata);
    }

    pub fn unpin(&mut self, table: &TableRef) {
        if !self.tables.contains_key(table) {
            self.pinned.remove(table);
        }
    }

    /// Returns `None` for a table that the transaction has not seen, and `Some(None)` for one that it has removed.
    pub fn state(&self, table: &TableRef) -> Option<Option<Arc<TableMetadata>>> {
        match self.tables.get(table) {
            Some(change) => Some(change.as_ref().map(|change| change.current.clone())),
            None => self.pinned.get(table).cloned().map(Some),
        }
    }

    /// Returns the tables that need a commit, new ones first and otherwise by name.
    pub fn changed_tables(&self) -> Vec<(&TableRef, &TableChange)> {
        let existing = self.tables.iter().filter_map(|(table, change)| Some((table, change.as_ref()?)));
        let mut changed: Vec<_> = existing.filter(|(_, change)| !change.is_empty()).collect();
        changed.sort_by_key(|(table, change)| (change.creation.is_none(), &table.namespace, &table.name));
        changed
    }

    /// Returns the tables that existed before the transaction, and that it has changed, renamed or dropped.
    pub fn affected_tables(&self) -> HashSet<&TableRef> {
        let (mut new, mut affected) = (HashSet::new(), HashSet::new());
        for change in &self.changes {
            let (old_name, new_name) = match change {
                Change::Create { table, .. } => (None, Some(table)),
                Change::Update { table, .. } | Change::Drop { table, .. } => (Some(table), None),
                Change::Catalog(CatalogChange { effect: Effect::Rename { from, to }, .. }) => (Some(from), Some(to)),
                Change::Catalog(_) => (None, None),
            };
            affected.extend(old_name.filter(|table| !new.contains(table)));
            new.extend(new_name);
        }
        affected
    }

    pub fn change_of(&self, table: &TableRef) -> Option<&TableChange> {
        self.tables.get(table)?.as_ref()
    }

    /// Replaces the net change to a table with an equivalent one. Only a commit or a rollback may follow.
    pub fn replace(&mut self, table: TableRef, change: TableChange) {
        self.tables.insert(table, Some(change));
    }

    /// Returns the tables that the transaction has read or changed.
    pub fn names(&self) -> impl Iterator<Item = &TableRef> {
        self.pinned.keys().chain(self.tables.keys())
    }

    /// Returns the catalog as raw SQL must see it.
    pub fn view(&self) -> View {
        let namespaces = self.changes.iter().filter_map(|change| match change {
            Change::Catalog(CatalogChange { effect: Effect::Namespace { name, exists }, .. }) => {
                Some((name.clone(), *exists))
            }
            _ => None,
        });
        View {
            tables: self.names().map(|name| (name.clone(), self.state(name).flatten())).collect(),
            namespaces: namespaces.collect(),
            ..View::default()
        }
    }

    /// Appends a change. For an update, whose table must exist, `result` is the table's new state.
    pub fn push(&mut self, change: Change, result: Option<Arc<TableMetadata>>) {
        match &change {
            Change::Create { table, metadata, updates } => {
                let created = TableChange { creation: Some(updates.clone()), ..TableChange::new(metadata.clone()) };
                self.tables.insert(table.clone(), Some(created));
            }
            Change::Update { table, updates, files } => {
                let unchanged = || self.pinned.get(table).cloned().map(TableChange::new);
                let entry = self.tables.entry(table.clone()).or_insert_with(unchanged);
                let net = entry.as_mut().expect("an update is built on the table's state");
                net.updates.extend_from_slice(updates);
                net.files.extend_from_slice(files);
                net.current = result.unwrap_or_else(|| net.base.clone());
            }
            Change::Drop { table, .. } => drop(self.tables.insert(table.clone(), None)),
            Change::Catalog(CatalogChange { effect: Effect::Rename { from, to }, .. }) => {
                let unchanged = self.pinned.get(from).cloned().map(TableChange::new);
                let moved = self.tables.insert(from.clone(), None).unwrap_or(unchanged);
                self.tables.insert(to.clone(), moved);
            }
            Change::Catalog(_) => {}
        }
        self.changes.push(change);
    }

    /// Keeps the first `length` changes. The states are recomputed, because storing one for each change would take
    /// quadratic memory. This involves no I/O.
    pub fn truncate(&mut self, length: usize) -> Result<(), Failure> {
        if length >= self.changes.len() {
            return Ok(());
        }
        self.tables.clear();
        std::mem::take(&mut self.changes).into_iter().take(length).for_each(|change| self.push(change, None));
        for (name, change) in self.tables.iter_mut().filter_map(|(name, change)| Some((name, change.as_mut()?))) {
            change.current = change::apply(name, &change.base, change.updates.clone())?.0;
        }
        Ok(())
    }
}
