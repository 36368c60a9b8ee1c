//! Moves the partition specs of a table from the [former fields](conversions) of a timestamp to its current one.
//!
//! Other engines cannot read a manifest whose spec names a field that the schema lacks. Both fields hold the same numbers,
//! so every transform gives the same partition values for them. Each such spec therefore gets a *successor* when the column
//! is revealed, and every later snapshot lists the same files under that successor.

use iceberg::TableUpdate;
use iceberg::spec::{
    PartitionField, PartitionSpec, Schema, TableMetadata, TableMetadataBuilder, Transform, UnboundPartitionSpec,
};
use serde_json::json;

use super::conversions;

/// The ID of a source column, and its transform.
type Term = (i32, Transform);

pub fn terms(spec: &PartitionSpec) -> Vec<Term> {
    spec.fields().iter().map(|field| (field.source_id, field.transform)).collect()
}

/// Returns the terms of a spec's successor, or `None` if it needs none or names a dropped column.
fn moved_terms(metadata: &TableMetadata, spec: &PartitionSpec, stored: &Schema) -> Option<Vec<Term>> {
    let heir = |id| {
        let mut fields = stored.as_struct().fields().iter().filter(|field| conversions::is_relabeled(field));
        fields.find(|field| conversions::former_ids(metadata, field.id).contains(&id))
    };
    let moved = |(id, transform): Term| Some((stored.field_by_id(id).or_else(|| heir(id))?.id, transform));
    terms(spec).into_iter().map(moved).collect::<Option<_>>().filter(|moved| *moved != terms(spec))
}

/// A data file and its delete files must get the same spec, so the choice among equal ones never changes.
fn oldest_with<'a>(metadata: &'a TableMetadata, wanted: &[Term]) -> Option<&'a PartitionSpec> {
    metadata
        .partition_specs_iter()
        .map(AsRef::as_ref)
        .filter(|spec| terms(spec) == wanted)
        .min_by_key(|it| it.spec_id())
}

pub fn successor<'a>(metadata: &'a TableMetadata, spec: &PartitionSpec) -> Option<&'a PartitionSpec> {
    oldest_with(metadata, &moved_terms(metadata, spec, metadata.current_schema())?)
}

/// Returns the IDs of the specs that have a successor.
pub fn superseded(metadata: &TableMetadata) -> Vec<i32> {
    metadata.partition_specs_iter().filter(|spec| successor(metadata, spec).is_some()).map(|it| it.spec_id()).collect()
}

/// Returns the updates that add the successors for a new stored schema. A spec without current files gets one too,
/// because a rollback can bring them back.
pub fn add_successors(metadata: &TableMetadata, stored: &Schema) -> Vec<TableUpdate> {
    let mut specs: Vec<_> = metadata.partition_specs_iter().collect();
    specs.sort_by_key(|spec| (spec.spec_id() != metadata.default_partition_spec_id(), spec.spec_id()));
    // Iceberg requires that a term have the same field ID in all specs.
    let fields = specs.iter().flat_map(|spec| spec.fields());
    let mut known: Vec<_> = fields.map(|it| ((it.source_id, it.transform), it.field_id, it.name.clone())).collect();
    let (mut last_id, mut added, mut updates) = (metadata.last_partition_id(), Vec::new(), Vec::new());
    for spec in specs {
        let Some(moved) = moved_terms(metadata, spec, stored).filter(|moved| !added.contains(moved)) else { continue };
        let existing = oldest_with(metadata, &moved).map(PartitionSpec::spec_id);
        if existing.is_none() {
            let field = |(term @ (source_id, transform), former): (&Term, &PartitionField)| {
                if !known.iter().any(|(other, ..)| other == term) {
                    last_id += 1;
                    known.push((*term, last_id, format!("{}_{last_id}", former.name)));
                }
                let (_, id, name) = known.iter().find(|(other, ..)| other == term).expect("the term is known by now");
                let name = unused_name(name.clone(), stored);
                json!({"source-id": source_id, "field-id": id, "name": name, "transform": transform})
            };
            let fields: Vec<_> = moved.iter().zip(spec.fields()).map(field).collect();
            let spec: UnboundPartitionSpec =
                serde_json::from_value(json!({"fields": fields})).expect("these are the members of a spec");
            updates.push(TableUpdate::AddSpec { spec });
        }
        if spec.spec_id() == metadata.default_partition_spec_id() {
            updates.push(TableUpdate::SetDefaultSpec { spec_id: existing.unwrap_or(TableMetadataBuilder::LAST_ADDED) });
        }
        added.push(moved);
    }
    updates
}

/// Extends the name of a partition field until no column has it.
pub fn unused_name(mut name: String, schema: &Schema) -> String {
    while schema.field_by_name_case_insensitive(&name).is_some() {
        name.push('_');
    }
    name
}
