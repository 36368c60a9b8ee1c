//! Keeps the [hidden columns](hidden) of a table out of its stored schema, and reveals those that cannot stay hidden.
//!
//! A transaction that reveals a column early must write it to all files before it commits. That changes the positions of
//! rows, so it happens together with [copy-on-write](super::copy_on_write).

use std::collections::BTreeSet;
use std::sync::Arc;

use coldfront_core::frame::Failure;
use coldfront_core::ident::TableRef;
use coldfront_core::sqlstate;
use coldfront_core::write::Action;
use coldfront_lake::metadata::{FullSchema, NewFile, conversions, defaults, hidden};
use coldfront_lake::read::Reader;
use iceberg::TableUpdate;
use iceberg::spec::{DataContentType, NestedField, TableMetadata};

use super::{LakeTransaction, layout, pending_defaults};
use crate::error::failure;
use crate::publish::change::{self, Applied, invalid};
use crate::request::IsCanceled;

impl LakeTransaction {
    /// Applies updates in memory. A schema that they make current has all columns, and loses the hidden ones here.
    pub(super) fn apply(
        &mut self,
        table: &TableRef,
        metadata: &TableMetadata,
        mut updates: Vec<TableUpdate>,
    ) -> Result<Applied, Failure> {
        let sets_schema = updates.iter().any(|update| matches!(update, TableUpdate::SetCurrentSchema { .. }));
        // A partition spec and a sort order can only name stored columns.
        if !sets_schema && names_hidden_column(metadata, &updates) {
            updates.splice(0..0, self.revelation(table, metadata)?);
        }
        let (current, mut updates) = change::apply(table, metadata, updates)?;
        let [before, after] = [metadata, &current].map(|it| it.properties().get(hidden::PROPERTY));
        if after.is_none() || (before == after && !sets_schema) {
            return Ok((current, updates));
        }
        let full = if sets_schema { current.current_schema().clone() } else { conversions::file_schema(&current) };
        let mut ids = hidden::field_ids(&current);
        if !ids.is_disjoint(&layout_sources(&current))
            || full.as_struct().fields().iter().all(|it| ids.contains(&it.id))
        {
            ids.clear();
            self.unfilled.insert(table.clone());
        }
        let hiding = hidden::hide(&current, &full, &ids).map_err(|cause| invalid(table, cause))?;
        let (current, hiding) = change::apply(table, &current, hiding)?;
        updates.extend(hiding);
        Ok((current, updates))
    }

    fn revelation(&mut self, table: &TableRef, metadata: &TableMetadata) -> Result<Vec<TableUpdate>, Failure> {
        self.unfilled.insert(table.clone());
        showing_all(table, metadata)
    }

    /// Reveals all columns of a table, whose files must then be filled.
    pub(super) fn reveal(&mut self, table: &TableRef, metadata: &TableMetadata) -> Result<(), Failure> {
        if !metadata.properties().contains_key(hidden::PROPERTY) {
            return Ok(());
        }
        let updates = self.revelation(table, metadata)?;
        self.update(table, updates)
    }

    /// A program that rewrites files drops the columns that it does not see, and only the embedded catalog can refuse its
    /// commit. With any other, a column therefore stays hidden only while no file has another value than its default. With
    /// every catalog, a stand-in stays only while it has all values of its column.
    pub(super) fn note_new_files(&mut self, table: &TableRef, metadata: &TableMetadata, files: &[NewFile]) {
        let (fields, is_embedded) = (hidden::fields(metadata), self.instance.lake.is_embedded());
        let may_stay_hidden = |field: &NestedField, file| match conversions::stand_in(metadata, field.id) {
            Some(stand_in) => conversions::is_represented_in(file, field, stand_in),
            None => is_embedded || defaults::is_constant_in(metadata, field, file),
        };
        let mut data = files.iter().map(|new| &new.file).filter(|file| file.content_type() == DataContentType::Data);
        if data.any(|file| !fields.iter().all(|field| may_stay_hidden(field, file))) {
            self.unfilled.insert(table.clone());
        }
    }

    /// Hides the columns that the restored files of a table lack, or has them filled.
    pub fn hide_lacking_columns(&mut self, table: &TableRef, is_canceled: IsCanceled<'_>) -> Result<(), Failure> {
        let metadata = self.table(table, is_canceled)?;
        let reader = Reader::uncached(self.staging.io(table, &metadata, None));
        let mut ids = self.instance.objects.wait(is_canceled, pending_defaults::exposed(&reader, &metadata))?;
        if ids.is_empty() {
            return Ok(());
        }
        ids.extend(hidden::field_ids(&metadata));
        let full = metadata.full_schema();
        let fields: Vec<_> = full.as_struct().fields().iter().filter(|field| ids.contains(&field.id)).collect();
        // A stand-in that files lack is not among these fields.
        if !self.instance.lake.is_embedded() || fields.len() < ids.len() {
            self.unfilled.insert(table.clone());
            return Ok(());
        }
        let updates = [(hidden::PROPERTY.to_owned(), serde_json::json!(fields).to_string())].into();
        self.update(table, vec![TableUpdate::SetProperties { updates }])
    }

    /// Fails if the client has not had the files filled, which it cannot while others change rows of the table.
    pub(super) fn require_filled(&self) -> Result<(), Failure> {
        let Some(table) = self.changed_tables().into_iter().find(|table| self.unfilled.contains(table)) else {
            return Ok(());
        };
        let message = format!("cannot commit to {table} until its data files have the defaults of its new columns");
        let hint =
            Some("Retry the transaction after coldfront.fill_columns() or the compactor has written them.".into());
        Err(Failure { hint, ..failure(sqlstate::SERIALIZATION_FAILURE, message) })
    }
}

/// Returns the state for which the new layout of a request must be built. If it names a hidden column, then
/// [`LakeTransaction::apply`] reveals all columns first, and the stand-ins of the others are gone.
pub fn layout_base(
    table: &TableRef,
    metadata: &Arc<TableMetadata>,
    actions: &[Action],
) -> Result<Arc<TableMetadata>, Failure> {
    let mut updates = Vec::new();
    for action in actions {
        match action {
            Action::PartitionBy(terms) => updates.extend(layout::partition_by(table, metadata, terms)?),
            Action::SortBy(keys) | Action::SortAllBy(keys) => updates.extend(layout::sort_by(table, metadata, keys)?),
            _ => {}
        }
    }
    match names_hidden_column(metadata, &updates) {
        true => Ok(change::apply(table, metadata, showing_all(table, metadata)?)?.0),
        false => Ok(Arc::clone(metadata)),
    }
}

fn showing_all(table: &TableRef, metadata: &TableMetadata) -> Result<Vec<TableUpdate>, Failure> {
    hidden::hide(metadata, &metadata.full_schema(), &BTreeSet::new()).map_err(|cause| invalid(table, cause))
}

fn names_hidden_column(metadata: &TableMetadata, updates: &[TableUpdate]) -> bool {
    !hidden::field_ids(metadata).is_disjoint(&updates.iter().flat_map(sources).collect())
}

/// Returns the IDs of the columns that a new partition spec or sort order names.
fn sources(update: &TableUpdate) -> Vec<i32> {
    match update {
        TableUpdate::AddSpec { spec } => spec.fields().iter().map(|field| field.source_id).collect(),
        TableUpdate::AddSortOrder { sort_order } => sort_order.fields.iter().map(|field| field.source_id).collect(),
        _ => Vec::new(),
    }
}

/// Returns the IDs of the columns that any partition spec or sort order of a table names.
fn layout_sources(metadata: &TableMetadata) -> BTreeSet<i32> {
    let partitions = metadata.partition_specs_iter().flat_map(|spec| spec.fields()).map(|field| field.source_id);
    partitions.chain(metadata.sort_orders_iter().flat_map(|order| &order.fields).map(|field| field.source_id)).collect()
}
