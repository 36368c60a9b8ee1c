//! Creates, updates and drops embedded tables. Nothing takes effect until PostgreSQL commits.

use std::collections::HashMap;

use coldfront_core::frame::Moved;
use coldfront_core::ident::TableRef;
use coldfront_lake::embedded::Next;
use iceberg::TableRequirement;
use iceberg::spec::{FormatVersion, Schema, SortOrder, TableMetadata, TableMetadataBuilder, UnboundPartitionSpec};
use serde::Deserialize;
use serde_json::Value;

use super::lease::State;
use super::{Catalog, Refusal};

/// The body of a request to create a table.
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Creation {
    pub name: String,
    schema: Schema,
    partition_spec: Option<UnboundPartitionSpec>,
    write_order: Option<SortOrder>,
    #[serde(default)]
    properties: HashMap<String, String>,
}

/// The requirements and updates of a commit for one table.
#[derive(Deserialize)]
pub struct Change {
    #[serde(default)]
    requirements: Vec<TableRequirement>,
    updates: Vec<Value>,
}

impl Catalog {
    /// Stages a new table and returns its metadata. The table exists only after a commit.
    pub fn stage(&self, number: u32, table: &TableRef, creation: Creation) -> Result<TableMetadata, Refusal> {
        let mut properties = creation.properties;
        // Another table may have had the name, and its files may still be needed.
        let location = self.files.new_location(&table.namespace, &table.name, &mut properties);
        let format = match properties.remove("format-version").as_deref() {
            None | Some("2") => FormatVersion::V2,
            Some(other) => return Err(Refusal::bad_request(format!("format version {other} is not supported"))),
        };
        let builder = TableMetadataBuilder::new(
            creation.schema,
            creation.partition_spec.unwrap_or_else(|| UnboundPartitionSpec::builder().build()),
            creation.write_order.unwrap_or_else(SortOrder::unsorted_order),
            location.clone(),
            format,
            properties,
        );
        let built = builder.and_then(TableMetadataBuilder::build);
        let refused = |e: iceberg::Error| Refusal::bad_request(format!("table {}: {}", table.name, e.message()));
        let metadata = built.map_err(refused)?.metadata;
        self.files.make_table(&location)?;
        let mut leases = self.leases();
        let state = leases.get(number).ok_or_else(transaction_ended)?;
        state.staged.insert(table.clone(), metadata.clone());
        Ok(metadata)
    }

    /// Writes the table's next metadata file; returns its content.
    pub fn commit(&self, number: u32, table: &TableRef, mut change: Change) -> Result<Vec<u8>, Refusal> {
        let (staged, from) = {
            let mut leases = self.leases();
            let state = leases.get(number).ok_or_else(transaction_ended)?;
            (state.staged.get(table).cloned(), state.tables.get(table).cloned())
        };
        let mut flattened = Vec::new();
        let outcome = self.files.flatten(&mut change.updates, &mut flattened);
        self.leases().get(number).ok_or_else(transaction_ended)?.flattened.extend(flattened);
        outcome?;
        let updates = serde_json::from_value(change.updates.into())
            .map_err(|e| Refusal::bad_request(format!("invalid request: {e}")))?;
        let next = self.files.write_next(&table.name, from.as_deref(), staged, &change.requirements, updates)?;
        let Next { location: to, content, written } = next;
        let mut leases = self.leases();
        let Some(state) = leases.get(number) else {
            self.files.forget(&to);
            return Err(transaction_ended());
        };
        state.staged.remove(table);
        state.tables.insert(table.clone(), to.clone());
        state.written.extend(written);
        state.moved.push(Moved { table: table.clone(), from, to: Some(to), purge: false });
        Ok(content)
    }

    /// Records that a table is dropped. Its files are kept until PostgreSQL has committed.
    pub fn drop_table(&self, number: u32, table: &TableRef, purge: bool) -> Result<(), Refusal> {
        let mut leases = self.leases();
        let State { tables, moved, .. } = leases.get(number).ok_or_else(transaction_ended)?;
        let from = tables.remove(table).ok_or_else(|| Refusal::no_table(&table.name))?;
        moved.push(Moved { table: table.clone(), from: Some(from), to: None, purge });
        Ok(())
    }

    /// Removes the files of a table that raw SQL has dropped.
    pub fn purge(&self, location: &str) {
        if let Err(error) = self.files.purge(location) {
            tracing::warn!(%error, "could not remove the files of a dropped table");
        }
    }
}

fn transaction_ended() -> Refusal {
    Refusal::bad_request("the requesting transaction has ended")
}
