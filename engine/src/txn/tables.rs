//! Creates, drops and renames tables in a transaction.

use std::collections::HashMap;

use coldfront_core::commit::Stamp;
use coldfront_core::frame::Failure;
use coldfront_core::ident::TableRef;
use coldfront_core::sqlstate;
use coldfront_core::write::Definition;
use coldfront_lake::metadata::columns::TakenNames;
use iceberg::TableUpdate;
use iceberg::spec::{Schema, TableMetadata, TableProperties};
use serde_json::{Map, Value, json};

use super::{Change, LakeTransaction, id, layout, schema};
use crate::catalog::change::{CatalogChange, Effect, View};
use crate::catalog::client;
use crate::error::{self, failure};
use crate::publish::change::{self, parse};
use crate::request::IsCanceled;

impl LakeTransaction {
    /// Returns the catalog as raw SQL must see it.
    pub fn view(&self) -> View {
        self.changes.view()
    }

    /// Stages a new table in the catalog, which chooses its location and may assign other field IDs.
    pub fn create_table(
        &mut self,
        table: &TableRef,
        definition: &Definition,
        is_canceled: IsCanceled<'_>,
    ) -> Result<(), Failure> {
        let exists = match self.changes.state(table) {
            Some(state) => state.is_some(),
            None => match self.instance.describe(table, self.locations.get(table), is_canceled) {
                Err(missing) if missing.sqlstate == sqlstate::UNDEFINED_TABLE => false,
                found => found.map(|_| true)?,
            },
        };
        let duplicate = || failure(sqlstate::DUPLICATE_TABLE, format!("Iceberg table {table} already exists"));
        if exists {
            return Err(duplicate());
        }
        let staged = client::stage_table(self.instance.require_catalog()?, &id(table), &request(table, definition)?);
        let staged = staged.map_err(|cause| error::from_creation(&cause, &self.instance.lake))?;
        // Some catalogs respond with the existing table, even one that they did not show a moment ago.
        let is_stamped =
            |properties: &Map<String, Value>| properties.keys().any(|key| key.starts_with(Stamp::KEY_PREFIX));
        if staged["snapshots"][0].is_object() || staged["properties"].as_object().is_some_and(is_stamped) {
            return Err(duplicate());
        }
        self.note_staged_table(table, &staged);
        let staged = parse(table, staged)?;
        let updates = creating_updates(&staged, definition);
        self.add_staged_table(table, staged, updates)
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

/// Returns the `CreateTableRequest` of the REST protocol.
fn request(table: &TableRef, definition: &Definition) -> Result<Value, Failure> {
    let (mut last_id, mut names) = (0, TakenNames::default());
    let fields = definition.columns.iter().map(|column| schema::new_field(table, column, &mut last_id, &mut names));
    let schema = Schema::builder().with_fields(fields.collect::<Result<Vec<_>, _>>()?).build();
    let schema = schema.map_err(|error| change::invalid(table, error.message()))?;
    let mut request = json!({
        "name": table.name, "stage-create": true, "schema": schema, "properties": definition.properties,
        "partition-spec": {"spec-id": 0, "fields": layout::first_spec(table, &schema, &definition.partition_by)?},
        "write-order": {"order-id": 0, "fields": []},
    });
    request["properties"]["format-version"] = "2".into();
    Ok(request)
}

/// A catalog need not remember a staged table, so the commit describes all of it.
fn creating_updates(staged: &TableMetadata, definition: &Definition) -> Vec<Value> {
    let properties: HashMap<_, _> = staged.properties().iter().chain(&definition.properties).collect();
    vec![
        json!({"action": "assign-uuid", "uuid": staged.uuid()}),
        json!({"action": "upgrade-format-version", "format-version": staged.format_version()}),
        json!({"action": "add-schema", "schema": **staged.current_schema(), "last-column-id": staged.last_column_id()}),
        json!({"action": "set-current-schema", "schema-id": staged.current_schema_id()}),
        json!({"action": "add-spec", "spec": **staged.default_partition_spec()}),
        json!({"action": "set-default-spec", "spec-id": staged.default_partition_spec_id()}),
        json!({"action": "add-sort-order", "sort-order": **staged.default_sort_order()}),
        json!({"action": "set-default-sort-order", "sort-order-id": staged.default_sort_order_id()}),
        json!({"action": "set-location", "location": staged.location()}),
        json!({"action": "set-properties", "updates": properties}),
    ]
}
