//! Determines the partition type of a spec, even if its source columns have since been dropped or promoted.

use std::sync::Arc;

use iceberg::spec::{NestedField, NestedFieldRef, PartitionSpec, Schema, SchemaRef, StructType, TableMetadata};

use crate::metadata::conversions::file_schema;
use crate::metadata::moved_specs::terms;

/// Returns the schema of new files, amended with the source columns of `spec`. These have their types in `of`, or by default
/// their latest types. Returns `None` if a source column cannot be found.
pub fn schema_of(metadata: &TableMetadata, spec: &PartitionSpec, of: Option<&Schema>) -> Option<SchemaRef> {
    let current = &file_schema(metadata);
    let mut fields = current.as_struct().fields().to_vec();
    let mut is_current = true;
    for id in spec.fields().iter().map(|field| field.source_id) {
        let present = current.field_by_id(id);
        let source = match of {
            Some(schema) => schema.field_by_id(id),
            None => present.or_else(|| latest(metadata, id)),
        }?;
        match present {
            Some(field) if field.field_type == source.field_type => continue,
            // A nested source column is not found here.
            Some(_) => {
                let field = fields.iter_mut().find(|field| field.id == id)?;
                *field = Arc::new(NestedField { name: field.name.clone(), ..(**source).clone() });
            }
            None => {
                // Another column may have taken the name. Manifests identify columns by ID.
                let name = format!("{}_{id}", source.name);
                fields.push(Arc::new(NestedField { name, ..(**source).clone() }));
            }
        }
        is_current = false;
    }
    if is_current {
        return Some(Arc::clone(current));
    }
    Schema::builder().with_schema_id(current.schema_id()).with_fields(fields).build().ok().map(Arc::new)
}

/// Returns the current partition type of `spec`; see [`schema_of`].
pub fn present_type(metadata: &TableMetadata, spec: &PartitionSpec) -> Option<StructType> {
    spec.partition_type(&*schema_of(metadata, spec, None)?).ok()
}

/// Returns the table's spec that partitions rows as `wanted` does. Their IDs differ if two writers have each added one.
pub fn equivalent_spec<'a>(metadata: &'a TableMetadata, wanted: &PartitionSpec) -> Option<&'a PartitionSpec> {
    let specs = metadata.partition_spec_by_id(wanted.spec_id()).into_iter().chain(metadata.partition_specs_iter());
    specs.map(Arc::as_ref).find(|spec| terms(spec) == terms(wanted))
}

fn latest(metadata: &TableMetadata, id: i32) -> Option<&NestedFieldRef> {
    let with = metadata.schemas_iter().filter_map(|schema| Some((schema.schema_id(), schema.field_by_id(id)?)));
    with.max_by_key(|(schema, _)| *schema).map(|(_, field)| field)
}
