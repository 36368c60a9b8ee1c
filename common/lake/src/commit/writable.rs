//! Whether this version can write snapshots of a table; refusals name the reason.

use std::collections::HashMap;

use iceberg::spec::{FormatVersion, PartitionSpec, PrimitiveType, TableMetadata, Type};

use crate::error::{LakeError, Result};
use crate::partition_schema::present_type;

pub fn check(what: &str, metadata: &TableMetadata) -> Result<()> {
    match metadata.format_version() {
        FormatVersion::V2 => {}
        FormatVersion::V1 => {
            return Err(LakeError::Refused(format!(
                "{what} has format version 1, whose snapshots are not rewritten: set its property format-version to 2"
            )));
        }
        FormatVersion::V3 => {
            return Err(LakeError::Refused(format!(
                "{what} has format version 3 (deletion vectors, row lineage), which is not written here: \
                 compact it with an engine that writes it; a tiered table needs a new cold tier before more is \
                 archived, see docs/reference/errors.md"
            )));
        }
    }
    if metadata.partition_specs_iter().any(|spec| types_twice(metadata, spec)) {
        return Err(LakeError::Refused(format!(
            "{what} is partitioned by several columns of one numeric type, whose manifests are not written: \
             compact it with another engine"
        )));
    }
    if metadata.encryption_keys_iter().len() > 0 {
        return Err(LakeError::Refused(format!("{what} is encrypted, which is not supported")));
    }
    Ok(())
}

/// Avro defines a type of fixed length once, by its name. The `iceberg` crate (0.10.1) defines it for each column anew, and
/// DuckDB ends the process that reads that.
fn types_twice(metadata: &TableMetadata, spec: &PartitionSpec) -> bool {
    let Some(partition) = present_type(metadata, spec) else { return false };
    let is_fixed =
        |kind: &&Type| matches!(kind, Type::Primitive(PrimitiveType::Decimal { .. } | PrimitiveType::Fixed(_)));
    let fixed: Vec<&Type> = partition.fields().iter().map(|field| &*field.field_type).filter(is_fixed).collect();
    fixed.iter().enumerate().any(|(at, kind)| fixed[..at].contains(kind))
}

/// Why files of a table may not be removed, if so. Table property `gc.enabled`: its files belong to another table as well.
pub fn keeps_files(metadata: &TableMetadata) -> Option<&'static str> {
    let disabled = metadata.properties().get("gc.enabled").is_some_and(|value| value.eq_ignore_ascii_case("false"));
    disabled.then_some("left alone: the table property gc.enabled is false")
}

/// Where new metadata files of a table go.
pub fn metadata_dir(metadata: &TableMetadata) -> String {
    dir(metadata.location(), metadata.properties(), "metadata")
}

/// Where new data files of a table go.
pub fn data_dir(metadata: &TableMetadata) -> String {
    dir(metadata.location(), metadata.properties(), "data")
}

/// Where new files of a kind go. Table properties `write.data.path` and `write.metadata.path`.
pub fn dir(location: &str, properties: &HashMap<String, String>, kind: &str) -> String {
    let property = properties.get(&format!("write.{kind}.path")).cloned();
    property.unwrap_or_else(|| crate::store::object_url::join(location, kind))
}
