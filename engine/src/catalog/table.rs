//! The subset of table metadata that the engine reads. It is incomplete and must never be written back.

use std::collections::HashMap;

use coldfront_core::frame::Description;
use coldfront_lake::rest::history::{self, Link};
use serde::Deserialize;
use serde_json::value::RawValue;

/// A table's namespace and name, as a map key. DuckDB's SQL also joins namespace levels with dots, so the key is unique
/// among the tables that it can reach.
pub type TableKey = (String, String);

pub fn key(namespace: &[String], name: &str) -> TableKey {
    (namespace.join("."), name.to_owned())
}

/// The response to a load-table request.
#[derive(Deserialize)]
pub struct LoadedTable {
    pub metadata: TableMetadata,
}

/// A table as of its current snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct TableMetadata {
    pub location: String,
    #[serde(default)]
    pub table_uuid: String,
    /// None for a table without a snapshot.
    #[serde(default, deserialize_with = "snapshot_or_none")]
    pub current_snapshot_id: Option<i64>,
    #[serde(default)]
    pub last_sequence_number: i64,
    #[serde(default)]
    pub snapshots: Vec<Snapshot>,
    #[serde(default)]
    pub properties: HashMap<String, String>,
    /// The schemas as unparsed JSON. Every column change adds one, and few callers need them.
    #[serde(default, deserialize_with = "raw_json")]
    pub schemas: Box<str>,
    #[serde(default)]
    pub current_schema_id: i64,
    #[serde(default)]
    pub format_version: u32,
}

impl TableMetadata {
    pub fn description(&self) -> Description {
        let schemas: Vec<serde_json::Value> = serde_json::from_str(&self.schemas).unwrap_or_default();
        let current = schemas.iter().find(|schema| schema["schema-id"] == self.current_schema_id);
        Description {
            location: self.location.clone(),
            uuid: Some(self.table_uuid.clone()).filter(|uuid| !uuid.is_empty()),
            format_version: self.format_version,
            columns: current.and_then(|schema| schema["fields"].as_array().cloned()).unwrap_or_default(),
            properties: self.properties.clone(),
            ..Description::default()
        }
    }

    pub fn snapshot(&self, id: i64) -> Option<&Snapshot> {
        self.snapshots.iter().find(|snapshot| snapshot.id == id)
    }

    /// Whether every snapshot between `base` and the current one is listed.
    pub fn has_history_since(&self, base: Option<i64>) -> bool {
        let links =
            self.snapshots.iter().map(|s| Link { id: s.id, parent: s.parent, sequence_number: s.sequence_number });
        history::is_complete(links, self.current_snapshot_id, base)
    }

    pub fn current_snapshot(&self) -> Option<&Snapshot> {
        self.snapshot(self.current_snapshot_id?)
    }
}

/// One snapshot of a table.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct Snapshot {
    #[serde(rename = "snapshot-id")]
    pub id: i64,
    #[serde(rename = "parent-snapshot-id", default)]
    pub parent: Option<i64>,
    #[serde(default)]
    pub sequence_number: i64,
    #[serde(default)]
    pub manifest_list: String,
    /// The writer's summary: `operation`, `total-records`, `total-files-size` and so on.
    #[serde(default)]
    pub summary: HashMap<String, String>,
}

/// Deserializes a snapshot ID. Older writers use -1 for "none".
pub fn snapshot_or_none<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Option<i64>, D::Error> {
    Ok(Option::<i64>::deserialize(from)?.filter(|id| *id != -1))
}

fn raw_json<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Box<str>, D::Error> {
    Box::<RawValue>::deserialize(from).map(Into::into)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_is_read_as_far_as_needed() {
        let json = r#"{"format-version": 2, "table-uuid": "u", "location": "s3://l/t", "current-snapshot-id": 5,
            "last-sequence-number": 2, "properties": {"a": "b"}, "schemas": [{"x": 1}],
            "snapshots": [{"snapshot-id": 4, "manifest-list": "m4", "sequence-number": 1, "summary": {"operation": "append"}},
                          {"snapshot-id": 5, "parent-snapshot-id": 4, "manifest-list": "m5", "summary": {"total-records": "3"}}]}"#;
        let table: TableMetadata = serde_json::from_str(json).unwrap();
        assert_eq!(table.current_snapshot().unwrap().parent, Some(4));
        assert_eq!(table.current_snapshot().unwrap().summary["total-records"], "3");
        assert_eq!(table.snapshot(4).unwrap().manifest_list, "m4");
    }

    #[test]
    fn a_table_without_snapshots_has_none() {
        for current in ["", r#", "current-snapshot-id": -1"#, r#", "current-snapshot-id": null"#] {
            let json = format!(r#"{{"table-uuid": "u", "location": "l"{current}}}"#);
            let table: TableMetadata = serde_json::from_str(&json).unwrap();
            assert_eq!((table.current_snapshot_id, table.snapshots.len()), (None, 0));
        }
    }
}
