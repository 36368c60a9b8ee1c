//! Creates, drops and renames tables in a transaction.

use coldfront_core::frame::Failure;
use coldfront_core::ident::TableRef;
use coldfront_core::sqlstate;
use iceberg::TableUpdate;
use iceberg::spec::{TableMetadata, TableProperties};
use serde_json::Value;

use super::{Change, LakeTransaction};
use crate::catalog::change::{CatalogChange, Effect, View};
use crate::error::failure;
use crate::publish::change::{self, parse};
use crate::request::IsCanceled;

impl LakeTransaction {
    /// Returns the catalog as raw SQL must see it.
    pub fn view(&self) -> View {
        self.changes.view()
    }

    /// Records a table that the catalog has staged, so that it is cleaned up unless the transaction commits it.
    pub fn note_staged_table(&mut self, table: &TableRef, metadata: &Value) {
        let location = metadata["location"].as_str().unwrap_or_default().trim_end_matches('/');
        self.new_tables.push((table.clone(), location.to_owned()));
    }

    fn is_new(&self, table: &TableRef) -> bool {
        self.changes.change_of(table).is_some_and(|change| change.creation.is_some())
    }

    /// Adds a table that the catalog has staged. `updates` are those of the commit that creates it.
    pub fn add_staged_table(
        &mut self,
        table: &TableRef,
        staged: TableMetadata,
        updates: Vec<Value>,
    ) -> Result<(), Failure> {
        let mut parsed: Vec<TableUpdate> = parse(table, updates.clone().into())?;
        for update in &mut parsed {
            if let TableUpdate::SetProperties { updates } = update {
                updates.retain(|key, _| !TableProperties::RESERVED_PROPERTIES.contains(&key.as_str()));
            }
        }
        let (metadata, _) = change::apply(table, &staged, parsed)?;
        self.changes.push(Change::Create { table: table.clone(), metadata, updates }, None);
        Ok(())
    }

    /// With `purge`, the commit also removes the table's files.
    pub fn drop_table(&mut self, table: &TableRef, purge: bool) {
        self.changes.push(Change::Drop { table: table.clone(), purge, is_new: self.is_new(table) }, None);
    }

    pub fn change_catalog(&mut self, change: CatalogChange, is_canceled: IsCanceled<'_>) -> Result<(), Failure> {
        if let Effect::Rename { from, .. } = &change.effect {
            self.table(from, is_canceled)?;
            if self.is_new(from) {
                let message = format!("cannot rename {from} in the transaction that created it");
                return Err(failure(sqlstate::FEATURE_NOT_SUPPORTED, message));
            }
        }
        self.changes.push(Change::Catalog(change), None);
        Ok(())
    }
}
